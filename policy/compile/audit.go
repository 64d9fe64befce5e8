package compile

import (
	"maps"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// auditState holds the policies in audit mode. They are stored separately from enforced policies so that they can never
// reach the ruleset. Only Part returns them.
type auditState struct {
	policies       map[string]map[policy.Name]policy.Policy // keyed by namespace
	namespaceModes map[string]string                        // the mode of each Namespace that sets one
	// namespaces in which ChangePolicy deferred a switch to audit mode
	deferredNamespaces map[string]bool
}

func newAuditState() auditState {
	return auditState{map[string]map[policy.Name]policy.Policy{}, map[string]string{}, map[string]bool{}}
}

func (a auditState) put(p policy.Policy) {
	if a.policies[p.Namespace] == nil {
		a.policies[p.Namespace] = map[policy.Name]policy.Policy{}
	}
	a.policies[p.Namespace][p.Key()] = p
}

func (a auditState) delete(n policy.Name) {
	delete(a.policies[n.Namespace], n)
	if len(a.policies[n.Namespace]) == 0 {
		delete(a.policies, n.Namespace)
	}
}

func (a auditState) count() (n int) {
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
	if !enforced || p.Mode != policy.Unsaid || !p.InAudit(c.audits.namespaceModes[p.Namespace]) {
		c.PutPolicy(p)
		return false
	}
	c.storeEnforced(p)
	c.audits.deferredNamespaces[p.Namespace] = true
	return true
}

// SettleNamespace applies the namespace's current mode to the policies that ChangePolicy kept enforced.
func (c *Compiler) SettleNamespace(name string) {
	if c.audits.deferredNamespaces[name] {
		c.reapplyNamespaceMode(name)
	}
}

// setNamespaceMode records the default mode that a Namespace sets for its NetworkPolicies. Policies that become
// enforced are compiled as if they were just created, and those that become audited as if they were deleted.
func (c *Compiler) setNamespaceMode(namespace, mode string) {
	before := c.audits.namespaceModes[namespace]
	c.audits.namespaceModes[namespace] = mode
	if mode == "" {
		delete(c.audits.namespaceModes, namespace)
	}
	if policy.Audits(before) != policy.Audits(mode) {
		c.reapplyNamespaceMode(namespace)
	}
}

func (c *Compiler) reapplyNamespaceMode(namespace string) {
	delete(c.audits.deferredNamespaces, namespace)
	all := slices.Collect(maps.Values(c.audits.policies[namespace]))
	for n := range c.policiesByNamespace[namespace] {
		all = append(all, c.policies[n])
	}
	for _, p := range all {
		c.PutPolicy(p)
	}
}

// replaceNamespaceModes records the modes of the given Namespaces, and clears the modes of all others.
func (c *Compiler) replaceNamespaceModes(all []identity.Namespace) {
	deleted := maps.Clone(c.audits.namespaceModes)
	for _, n := range all {
		delete(deleted, n.Name)
		c.setNamespaceMode(n.Name, n.Mode)
	}
	for name := range deleted {
		c.setNamespaceMode(name, "")
	}
}
