package compile

import (
	"maps"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// auditState holds the policies in audit mode. They are stored separately from enforced policies so that they can never
// reach the ruleset. They are used only to explain verdicts, through [Compiler.ClusterSubset], and to monitor the DNS
// responses of their pods.
type auditState struct {
	policies    map[string]map[policy.Name]policy.Policy // keyed by namespace
	withDomains map[string]map[policy.Name]struct{}      // names of the policies with FQDN rules, by namespace
	// policy mode (audit or enforce) by namespace, if the Namespace sets a mode
	namespaceModes map[string]string
	// namespaces with a policy that stays enforced until applyDeferredAudit is called
	deferredNamespaces map[string]bool
}

func newAuditState() auditState {
	return auditState{
		policies:           map[string]map[policy.Name]policy.Policy{},
		withDomains:        map[string]map[policy.Name]struct{}{},
		namespaceModes:     map[string]string{},
		deferredNamespaces: map[string]bool{},
	}
}

func (a auditState) put(p policy.Policy) {
	a.delete(p.Key())
	if p.HasDomainPeer() {
		if a.withDomains[p.Namespace] == nil {
			a.withDomains[p.Namespace] = map[policy.Name]struct{}{}
		}
		a.withDomains[p.Namespace][p.Key()] = struct{}{}
	}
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
	delete(a.withDomains[n.Namespace], n)
	if len(a.withDomains[n.Namespace]) == 0 {
		delete(a.withDomains, n.Namespace)
	}
}

func (a auditState) count() (n int) {
	for _, inNamespace := range a.policies {
		n += len(inNamespace)
	}
	return n
}

// putDeferringAudit stores p like put, with one exception: if p is currently enforced, and would switch to audit mode
// only because of its namespace's default mode, p stays enforced until applyDeferredAudit is called. It reports whether
// the switch was deferred.
func (s *policyStore) putDeferringAudit(p policy.Policy) (deferred bool) {
	_, enforced := s.enforced[p.Key()]
	if !enforced || p.Mode != policy.ModeUnset || !p.InAudit(s.auditPolicies.namespaceModes[p.Namespace]) {
		s.put(p)
		return false
	}
	s.storeEnforced(p)
	s.auditPolicies.deferredNamespaces[p.Namespace] = true
	return true
}

// applyDeferredAudit applies the namespace's mode to the policies that putDeferringAudit kept enforced.
func (s *policyStore) applyDeferredAudit(name string) {
	if s.auditPolicies.deferredNamespaces[name] {
		s.reapplyNamespaceMode(name)
	}
}

// setNamespaceMode records the default mode (audit or enforce) that a Namespace sets for its NetworkPolicies. Policies
// that become enforced are added to the ruleset, and policies that become audited are removed from it.
func (s *policyStore) setNamespaceMode(namespace, mode string) {
	before := s.auditPolicies.namespaceModes[namespace]
	s.auditPolicies.namespaceModes[namespace] = mode
	if mode == "" {
		delete(s.auditPolicies.namespaceModes, namespace)
	}
	if policy.IsAuditMode(before) != policy.IsAuditMode(mode) {
		s.reapplyNamespaceMode(namespace)
	}
}

func (s *policyStore) reapplyNamespaceMode(namespace string) {
	delete(s.auditPolicies.deferredNamespaces, namespace)
	all := slices.Collect(maps.Values(s.auditPolicies.policies[namespace]))
	for n := range s.byNamespace[namespace] {
		all = append(all, s.enforced[n])
	}
	for _, p := range all {
		s.put(p)
	}
}

// replaceNamespaceModes records the modes of the given Namespaces, and clears the modes of all others.
func (s *policyStore) replaceNamespaceModes(all []identity.Namespace) {
	deleted := maps.Clone(s.auditPolicies.namespaceModes)
	for _, n := range all {
		delete(deleted, n.Name)
		s.setNamespaceMode(n.Name, n.Mode)
	}
	for name := range deleted {
		s.setNamespaceMode(name, "")
	}
}
