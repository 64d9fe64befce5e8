package kube

import "sync"

// UseLabels adds keys to the set of Node label keys in use, and reports whether any key is new. List returns only the
// labels in use, and only changes to those labels trigger Changed. Before the first call, all labels are in use. The
// informer cache keeps every label, so List returns the values of a new key immediately.
func (n *Nodes) UseLabels(keys ...string) bool {
	added := n.labels.add(keys)
	if added {
		n.changed.Notify()
	}
	return added
}

// labelFilter selects labels by key. The zero value selects all.
type labelFilter struct {
	mu   sync.Mutex
	keys map[string]bool
}

func (f *labelFilter) add(keys []string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	before := len(f.keys)
	for _, key := range keys {
		if f.keys == nil {
			f.keys = map[string]bool{}
		}
		f.keys[key] = true
	}
	return len(f.keys) > before
}

func (f *labelFilter) apply(labels map[string]string) (selected map[string]string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.keys == nil {
		return labels
	}
	for key, value := range labels {
		if f.keys[key] {
			if selected == nil {
				selected = map[string]string{}
			}
			selected[key] = value
		}
	}
	return selected
}
