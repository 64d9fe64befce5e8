package compile

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/ruleset"
)

// KeepIsolation stands in for the NetworkPolicies that a namespace may have lost since table was written. It adds
// policies without rules. They isolate each pod of the table at the times at which the table does, and all other pods
// always. Policies add up, so the namespace's remaining ones allow what they did before.
//
// A table has only a pod's next scheduled change, so a window that had not begun loses its end. The policies end when
// the watch shows the namespace as gone or active.
func (c *Compiler) KeepIsolation(namespace string, table ruleset.Ruleset) {
	keys := map[string]bool{}
	for id := range c.identities.IdentitiesIn(namespace) {
		for key := range id.Labels().All() {
			keys[key] = true
		}
	}
	if len(slices.Collect(c.identities.IdentitiesIn(namespace))) == 0 {
		return
	}
	for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
		others := labelSets{Selector: labels.Everything(), keys: keys, isInverted: true}
		for _, a := range c.attachments.byInterface {
			id := c.identities.LookupPod(a.Pod, a.UID)
			if _, wasOpen := elementOf(table, ruleset.SetUnblocked, ruleset.InterfaceKey(a.Interface)); !wasOpen || id == nil || a.Pod.Namespace != namespace {
				continue
			}
			others.sets = append(others.sets, id.Labels())
			pod := labelSets{Selector: labels.Everything(), keys: keys, sets: []identity.Labels{id.Labels()}}
			for i, window := range isolationWindows(table, a.Addresses, d) {
				c.putPlaceholderPolicy(namespace, d, fmt.Sprintf("-%s-%d", a.Interface, i), pod, window)
			}
		}
		c.putPlaceholderPolicy(namespace, d, "", others, policy.EnforcementWindow{})
	}
}

// EndKeptIsolation undoes KeepIsolation.
func (c *Compiler) EndKeptIsolation(namespace string) {
	c.placeholderPolicies = slices.DeleteFunc(c.placeholderPolicies, func(name policy.Name) bool {
		if name.Namespace == namespace {
			c.DeletePolicy(name)
		}
		return name.Namespace == namespace
	})
}

// putPlaceholderPolicy adds a policy without rules, under a name that the API server does not accept for a
// NetworkPolicy.
func (c *Compiler) putPlaceholderPolicy(namespace string, d policy.Direction, suffix string, subject labelSets, window policy.EnforcementWindow) {
	p := policy.Policy{Namespace: namespace, Name: "kith:terminating-" + d.String() + suffix, Subject: subject, Mode: policy.Enforce, Window: window}
	if d == policy.Ingress {
		p.Ingress = &policy.Rules{}
	} else {
		p.Egress = &policy.Rules{}
	}
	c.PutPolicy(p)
	c.placeholderPolicies = append(c.placeholderPolicies, policy.Name{Namespace: namespace, Name: p.Name})
}

// labelSets is a selector that matches exactly some label sets, or all others. The API's selectors cannot express that.
type labelSets struct {
	labels.Selector
	sets       []identity.Labels
	keys       map[string]bool // the keys by which label sets are compared
	isInverted bool
}

// Matches implements labels.Selector.
func (s labelSets) Matches(l labels.Labels) bool {
	return s.isInverted != slices.ContainsFunc(s.sets, func(set identity.Labels) bool {
		for key := range s.keys {
			if set.Has(key) != l.Has(key) || set.Get(key) != l.Get(key) {
				return false
			}
		}
		return true
	})
}

// isolationWindows returns the windows in which a table applies a NetworkPolicy to a local pod's IPs in one direction.
func isolationWindows(table ruleset.Ruleset, ips []netip.Addr, d policy.Direction) (windows []policy.EnforcementWindow) {
	// visit follows entry chains and timed chains. Each rule of a timed chain applies from the end of the one before.
	var visit func(name string, window policy.EnforcementWindow)
	visit = func(name string, window policy.EnforcementWindow) {
		chain := table.Chains[name]
		if chain == nil || !strings.HasPrefix(name, "tiers_") && !strings.HasPrefix(name, "timed_") {
			if tier, _, isPolicyChain := ruleset.ParseChainName(name); isPolicyChain && tier == policy.NetworkPolicy && !slices.Contains(windows, window) {
				windows = append(windows, window)
			}
			return
		}
		for _, r := range chain.Rules {
			for _, e := range r.Exprs {
				switch e := e.(type) {
				case ruleset.TimeBefore:
					window.Until = time.Unix(e.Second, 0).UTC()
				case ruleset.Verdict:
					visit(e.Chain, window)
				}
			}
			window = policy.EnforcementWindow{From: window.Until}
		}
	}
	for _, dispatcher := range base.Dispatchers() {
		for _, ip := range ips {
			if entry, _ := elementOf(table, dispatcher.VerdictMaps[byFamily(ip, 0, 1)], ruleset.ExactKey(ruleset.AddrPart(ip))); dispatcher.Direction == d {
				visit(entry.Verdict.Chain, policy.EnforcementWindow{})
			}
		}
	}
	return windows
}

func elementOf(table ruleset.Ruleset, set string, key ruleset.Key) (value ruleset.Value, found bool) {
	if s := table.Sets[set]; s != nil {
		value, found = s.Elements[key]
	}
	return value, found
}
