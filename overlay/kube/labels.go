package kube

import "sync"

// UseLabels adds keys to the set of Node labels that List returns and whose changes trigger Changed, and reports
// whether any key is new. Before the first call, all labels are used. The cache keeps every label, so List returns the
// values of a new key immediately.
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
