package compile

import (
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/ruleset"
)

// KeepIsolation stands in for the NetworkPolicies that a namespace may have lost since table was written. For each
// direction, it adds a policy without rules, which selects all pods except those that table left unisolated. Policies
// add up, so the namespace's remaining ones allow what they did before.
func (c *Compiler) KeepIsolation(namespace string, table ruleset.Ruleset) {
	if len(slices.Collect(c.identities.IdentitiesIn(namespace))) == 0 {
		return
	}
	ingress, egress := c.standIn(namespace, policy.Ingress, table), c.standIn(namespace, policy.Egress, table)
	ingress.Ingress, egress.Egress = &policy.Rules{}, &policy.Rules{}
	c.PutPolicy(ingress)
	c.PutPolicy(egress)
}

// EndKeptIsolation undoes KeepIsolation.
func (c *Compiler) EndKeptIsolation(namespace string) {
	c.DeletePolicy(policy.Name{Namespace: namespace, Name: standInName(policy.Ingress)})
	c.DeletePolicy(policy.Name{Namespace: namespace, Name: standInName(policy.Egress)})
}

// standInName returns a name that the API server does not accept for a NetworkPolicy.
func standInName(d policy.Direction) string { return "kith:terminating-" + d.String() }

func (c *Compiler) standIn(namespace string, d policy.Direction, table ruleset.Ruleset) policy.Policy {
	subject := allPodsExcept{Selector: labels.Everything(), keys: map[string]bool{}}
	for id := range c.identities.IdentitiesIn(namespace) {
		for key := range id.Labels().All() {
			subject.keys[key] = true
		}
	}
	for _, a := range c.attachments.byInterface {
		id := c.identities.Match(a.Pod, a.UID)
		_, wasOpen := elementOf(table, ruleset.SetOpened, ruleset.InterfaceKey(a.Interface))
		wasIsolated := slices.ContainsFunc(a.Addresses, func(addr netip.Addr) bool { return isolates(table, addr, d) })
		if id != nil && a.Pod.Namespace == namespace && wasOpen && !wasIsolated {
			subject.exempt = append(subject.exempt, id.Labels())
		}
	}
	return policy.Policy{Namespace: namespace, Name: standInName(d), Subject: subject, Mode: policy.Enforce}
}

// allPodsExcept is a selector that matches all label sets but some. The API's selectors cannot express that.
type allPodsExcept struct {
	labels.Selector
	exempt []identity.Labels
	keys   map[string]bool // the keys by which label sets are compared
}

// Matches implements labels.Selector.
func (s allPodsExcept) Matches(l labels.Labels) bool {
	return !slices.ContainsFunc(s.exempt, func(exempt identity.Labels) bool {
		for key := range s.keys {
			if exempt.Has(key) != l.Has(key) || exempt.Get(key) != l.Get(key) {
				return false
			}
		}
		return true
	})
}

// isolates reports whether a table applies a NetworkPolicy to a local pod's IP in one direction.
func isolates(table ruleset.Ruleset, addr netip.Addr, d policy.Direction) bool {
	return slices.ContainsFunc(base.Dispatchers(), func(dispatcher base.Dispatcher) bool {
		entry, _ := elementOf(table, dispatcher.VerdictMaps[byFamily(addr, 0, 1)], ruleset.ExactKey(ruleset.AddrPart(addr)))
		return dispatcher.Direction == d && callsNetworkPolicy(table, entry.Verdict.Chain)
	})
}

// callsNetworkPolicy reports whether a chain is a NetworkPolicy chain, or an entry chain or timed chain that leads to one.
func callsNetworkPolicy(table ruleset.Ruleset, name string) bool {
	chain := table.Chains[name]
	if chain == nil || !strings.HasPrefix(name, "tiers_") && !strings.HasPrefix(name, "timed_") {
		tier, _, isPolicyChain := ruleset.DeciderOf(name)
		return isPolicyChain && tier == policy.NetworkPolicy
	}
	return slices.ContainsFunc(chain.Rules, func(r ruleset.Rule) bool {
		return slices.ContainsFunc(r.Exprs, func(e ruleset.Expr) bool {
			verdict, ok := e.(ruleset.Verdict)
			return ok && callsNetworkPolicy(table, verdict.Chain)
		})
	})
}

func elementOf(table ruleset.Ruleset, set string, key ruleset.Key) (value ruleset.Value, found bool) {
	if s := table.Sets[set]; s != nil {
		value, found = s.Elements[key]
	}
	return value, found
}
