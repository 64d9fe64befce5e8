package enforce

import (
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile"
)

// terminatingNamespaces holds the names of the namespaces that are being deleted. Before Kubernetes 1.34, their
// policies can be deleted before their pods. A running agent keeps such policies, but a starting agent cannot list
// them, so it keeps the pods as isolated as the previous agent's table had them. Only the enforcer's goroutine uses it.
type terminatingNamespaces map[string]bool

// update records a change, and ends the isolation of the namespaces that are gone or have been recreated.
func (t terminatingNamespaces) update(c identity.NamespaceChange, r *compile.Compiler) {
	terminating := map[string]bool{}
	for _, name := range c.Delete {
		terminating[name] = false
	}
	for _, n := range c.Put {
		if terminating[n.Name] = n.Terminating; n.Terminating {
			t[n.Name] = true
		}
	}
	for name := range t {
		if isTerminating, changed := terminating[name]; !isTerminating && (changed || c.All) {
			delete(t, name)
			r.EndKeptIsolation(name)
		}
	}
}
