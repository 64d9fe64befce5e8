package enforce

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/policy"
)

// invalidModeTracker tracks the Namespaces whose mode annotation is neither audit nor enforce, in order to report them.
// The policies of such a Namespace are enforced.
type invalidModeTracker struct {
	mu              sync.Mutex
	modeByNamespace map[string]string
}

func (m *invalidModeTracker) update(c identity.NamespaceChange) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if c.All || m.modeByNamespace == nil {
		m.modeByNamespace = map[string]string{}
	}
	for _, name := range c.Delete {
		delete(m.modeByNamespace, name)
	}
	for _, n := range c.Put {
		delete(m.modeByNamespace, n.Name)
		if _, known := policy.ParseMode(n.Mode); n.Mode != "" && !known {
			m.modeByNamespace[n.Name] = n.Mode
		}
	}
}

// Problems returns one problem for each Namespace with an invalid mode, sorted by name.
func (m *invalidModeTracker) Problems() (out []agentapi.Problem) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(m.modeByNamespace)) {
		out = append(out, problems.WithDefaults(agentapi.Problem{
			Code:   agentapi.CodePolicyModeInvalid,
			Object: "namespace " + name,
			Detail: fmt.Sprintf("annotation %s: %q is not a mode", identity.ModeKey, m.modeByNamespace[name]),
		}))
	}
	return out
}
