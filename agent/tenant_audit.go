package agent

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/agent/events"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/policy"
	policykube "github.com/kithnet/kith/policy/kube"
)

const auditIgnoredNote = "NetworkPolicies are always enforced in this cluster, because policy.tenantAudit is false. " +
	"Remove the annotations " + identity.ModeKey + ", " + policy.EnforceFromKey + " and " + policy.EnforceUntilKey + "."

// tenantAuditFilter applies policy.tenantAudit, and remembers the objects whose annotations it has overridden. The zero
// value is ready to use, and it is safe for concurrent use.
type tenantAuditFilter struct {
	mu            sync.Mutex
	ignoredEvents map[policy.Name]events.Event // the key of a Namespace has an empty Name
}

// filterPolicy returns the change as the agent must enforce it.
func (f *tenantAuditFilter) filterPolicy(cfg config.Policy, c policykube.Change) policykube.Change {
	if !cfg.IgnoreTenantAudit {
		return c
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.ignoredEvents, c.Name)
	if c.Put != nil {
		enforced, overridden := c.Put.WithoutTenantAudit()
		c.Put = &enforced
		if overridden {
			f.record(c.Name, events.OnPolicy(c.Name.Namespace, c.Name.Name, c.UID, "", "").Object)
		}
	}
	return c
}

// recordNamespaces records the Namespaces in audit mode. Their mode has no effect, because filterPolicy gives every
// NetworkPolicy a mode of its own.
func (f *tenantAuditFilter) recordNamespaces(cfg config.Policy, c identity.NamespaceChange) {
	if !cfg.IgnoreTenantAudit {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if c.All {
		maps.DeleteFunc(f.ignoredEvents, func(key policy.Name, _ events.Event) bool { return key.Name == "" })
	}
	for _, name := range c.Delete {
		delete(f.ignoredEvents, policy.Name{Namespace: name})
	}
	for _, n := range c.Put {
		key := policy.Name{Namespace: n.Name}
		delete(f.ignoredEvents, key)
		if policy.IsAuditMode(n.Mode) {
			// The Event is created inside the namespace, where its tenant can read it.
			f.record(key, corev1.ObjectReference{APIVersion: "v1", Kind: "Namespace", Namespace: n.Name, Name: n.Name})
		}
	}
}

func (f *tenantAuditFilter) record(key policy.Name, object corev1.ObjectReference) {
	if f.ignoredEvents == nil {
		f.ignoredEvents = map[policy.Name]events.Event{}
	}
	f.ignoredEvents[key] = events.Event{Object: object, Reason: string(agentapi.CodeAuditIgnored), Note: auditIgnoredNote}
}

// events returns an Event for each object with an ignored annotation.
func (f *tenantAuditFilter) events() []events.Event {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.SortedFunc(maps.Values(f.ignoredEvents), func(x, y events.Event) int {
		a, b := x.Object, y.Object
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
}

// problems returns at most one problem, so that tenants cannot fill the status.
func (f *tenantAuditFilter) problems() []agentapi.Problem {
	const maxNames = 5
	all := f.events()
	if len(all) == 0 {
		return nil
	}
	var names []string
	for _, e := range all {
		name := e.Object.Name
		if e.Object.Kind != "Namespace" {
			name = e.Object.Namespace + "/" + name
		}
		names = append(names, e.Object.Kind+" "+name)
	}
	detail := "policy.tenantAudit overrides the annotations of " + phrase.List(names, maxNames)
	return []agentapi.Problem{problems.WithDefaults(agentapi.Problem{Code: agentapi.CodeAuditIgnored, Detail: detail})}
}
