package compile

import (
	"maps"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// auditState holds the policies in audit mode. They are stored separately from enforced policies so that they can never
// reach the ruleset. Only Part returns them.
type audits struct {
	policies map[string]map[policy.Name]policy.Policy // keyed by namespace
	modes    map[string]string                        // the mode of each Namespace that sets one
	// namespaces in which ChangePolicy deferred a switch to audit mode
	ahead map[string]bool
}

func newAudits() audits {
	return audits{map[string]map[policy.Name]policy.Policy{}, map[string]string{}, map[string]bool{}}
}

func (a audits) put(p policy.Policy) {
	if a.policies[p.Namespace] == nil {
		a.policies[p.Namespace] = map[policy.Name]policy.Policy{}
	}
	a.policies[p.Namespace][p.Key()] = p
}

func (a audits) drop(n policy.Name) {
	delete(a.policies[n.Namespace], n)
	if len(a.policies[n.Namespace]) == 0 {
		delete(a.policies, n.Namespace)
	}
}

func (a audits) count() (n int) {
	for _, some := range a.policies {
		n += len(some)
	}
	return n
}

// ChangePolicy is PutPolicy for callers whose copy of the policy's Namespace may be stale. If the policy is currently
// enforced and only the Namespace's mode would put it in audit mode, it stays enforced until SettleNamespace is called,
// and ChangePolicy returns true.
func (c *Compiler) ChangePolicy(p policy.Policy) (waits bool) {
	_, enforced := c.policies[p.Key()]
	if !enforced || p.Mode != policy.Unsaid || !p.InAudit(c.audits.modes[p.Namespace]) {
		c.PutPolicy(p)
		return false
	}
	c.enforce(p)
	c.audits.ahead[p.Namespace] = true
	return true
}

// SettleNamespace applies the namespace's current mode to the policies that ChangePolicy kept enforced.
func (c *Compiler) SettleNamespace(name string) {
	if c.audits.ahead[name] {
		c.putAgain(name)
	}
}

// setNamespaceMode records the default mode that a Namespace sets for its NetworkPolicies. Policies that become
// enforced are compiled as if they were just created, and those that become audited as if they were deleted.
func (c *Compiler) setMode(namespace, mode string) {
	before := c.audits.modes[namespace]
	c.audits.modes[namespace] = mode
	if mode == "" {
		delete(c.audits.modes, namespace)
	}
	if policy.Audits(before) != policy.Audits(mode) {
		c.putAgain(namespace)
	}
}

func (c *Compiler) putAgain(namespace string) {
	delete(c.audits.ahead, namespace)
	all := slices.Collect(maps.Values(c.audits.policies[namespace]))
	for n := range c.policiesIn[namespace] {
		all = append(all, c.policies[n])
	}
	for _, p := range all {
		c.PutPolicy(p)
	}
}

// replaceNamespaceModes records the modes of the given Namespaces, and clears the modes of all others.
func (c *Compiler) setModes(all []identity.Namespace) {
	gone := maps.Clone(c.audits.modes)
	for _, n := range all {
		delete(gone, n.Name)
		c.setMode(n.Name, n.Mode)
	}
	for name := range gone {
		c.setMode(name, "")
	}
}
