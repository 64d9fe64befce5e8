package kube

import (
	"sync"

	"github.com/kithnet/kith/identity"
)

// activeNamespaceSet holds the names of the namespaces that exist and are not terminating.
type activeNamespaceSet struct {
	mu    sync.Mutex
	names map[string]bool
}

func (s *activeNamespaceSet) applyChange(c identity.NamespaceChange) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.All || s.names == nil {
		s.names = make(map[string]bool, len(c.Put))
	}
	for _, n := range c.Put {
		if delete(s.names, n.Name); !n.Terminating {
			s.names[n.Name] = true
		}
	}
	for _, name := range c.Delete {
		delete(s.names, name)
	}
}

func (s *activeNamespaceSet) has(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.names[name]
}
