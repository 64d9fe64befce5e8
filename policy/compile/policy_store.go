package compile

import (
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// policyStore holds all policies. It keeps enforced policies separate from audited and expired policies, looks up the
// policies that select a pod, and records which policies changed.
type policyStore struct {
	enforced    map[policy.Name]policy.Policy
	byNamespace map[string]map[policy.Name]struct{} // names of the enforced policies
	// finds enforced policies by the labels of the pods that they select
	subjects      subjectIndex
	auditPolicies auditState
	schedule      policySchedule
	// oldVersions holds the previous version of each policy that changed since the last recompute, or nil for a new
	// policy.
	oldVersions map[policy.Name]*policy.Policy
}

func newPolicyStore() *policyStore {
	return &policyStore{
		enforced:      map[policy.Name]policy.Policy{},
		byNamespace:   map[string]map[policy.Name]struct{}{},
		subjects:      subjectIndex{},
		auditPolicies: newAuditState(),
		schedule:      policySchedule{windows: map[policy.Name]policy.EnforcementWindow{}},
		oldVersions:   map[policy.Name]*policy.Policy{},
	}
}

// put stores a policy as enforced or audited, depending on its own mode and that of its namespace.
func (s *policyStore) put(p policy.Policy) {
	if p.InAudit(s.auditPolicies.namespaceModes[p.Namespace]) {
		s.storeAudited(p)
		return
	}
	s.storeEnforced(p)
}

func (s *policyStore) storeAudited(p policy.Policy) {
	s.delete(p.Key())
	s.auditPolicies.put(p)
	s.schedule.put(p)
}

func (s *policyStore) storeEnforced(p policy.Policy) {
	s.auditPolicies.delete(p.Key())
	s.schedule.put(p)
	s.markChanged(p.Key())
	if was, ok := s.enforced[p.Key()]; ok {
		s.subjects.delete(was)
	}
	s.subjects.put(p)
	s.enforced[p.Key()] = p
	if s.byNamespace[p.Namespace] == nil {
		s.byNamespace[p.Namespace] = map[policy.Name]struct{}{}
	}
	s.byNamespace[p.Namespace][p.Key()] = struct{}{}
}

func (s *policyStore) delete(n policy.Name) {
	s.auditPolicies.delete(n)
	if _, had := s.schedule.windows[n]; had {
		s.schedule.delete(n)
	}
	if was, ok := s.enforced[n]; ok {
		s.subjects.delete(was)
		s.markChanged(n)
		delete(s.enforced, n)
		delete(s.byNamespace[n.Namespace], n)
		if len(s.byNamespace[n.Namespace]) == 0 {
			delete(s.byNamespace, n.Namespace)
		}
	}
}

func (s *policyStore) replace(all []policy.Policy) {
	clear(s.auditPolicies.policies)
	clear(s.auditPolicies.withDomains)
	clear(s.schedule.windows)
	s.schedule.changeCount++
	keep := make(map[policy.Name]struct{}, len(all))
	for _, p := range all {
		keep[p.Key()] = struct{}{}
		s.put(p)
	}
	for n := range s.enforced {
		if _, ok := keep[n]; !ok {
			s.delete(n)
		}
	}
}

// applicablePolicies returns the policies of a tier and direction that apply to subject at the given time, sorted by
// name.
func (s *policyStore) applicablePolicies(t policy.Tier, d policy.Direction, subject *identity.Identity, at time.Time) []policy.Policy {
	namespace := ""
	if t == policy.NetworkPolicy {
		namespace = subject.Namespace()
	}
	var out []policy.Policy
	for p := range s.policiesSelecting(namespace, subject) {
		if p.Tier == t && p.RulesFor(d) != nil && p.Window.Contains(at) {
			out = append(out, p)
		}
	}
	slices.SortFunc(out, func(a, b policy.Policy) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// markChanged must be called before an enforced policy changes. It saves the version from before the first change.
func (s *policyStore) markChanged(n policy.Name) {
	if _, saved := s.oldVersions[n]; saved {
		return
	}
	s.oldVersions[n] = nil
	if was, ok := s.enforced[n]; ok {
		s.oldVersions[n] = &was
	}
}

// takeChanges returns the previous version of each policy that changed since the last call, or nil for a new policy.
func (s *policyStore) takeChanges() map[policy.Name]*policy.Policy {
	changed := s.oldVersions
	s.oldVersions = map[policy.Name]*policy.Policy{}
	return changed
}
