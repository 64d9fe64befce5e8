package compile

import (
	"slices"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// A policy may have a policy.EnforcementWindow. The kernel applies the window by the node's clock: the pod's
// traffic passes through a timed chain, which checks the current time and continues with the policy chain for that
// period. A policy therefore expires even if the agent is down or cannot reach the API server. SetTime tells the
// compiler the time, so that it can delete the chains for past periods.
//
// Set contents do not depend on the time. As a result, packets without a conntrack entry are dropped for a pod that a
// policy selects in any of the periods.

// policySchedule holds the enforcement windows of all policies that have one.
type policySchedule struct {
	now         time.Time // the time of the last SetTime call
	windows     map[policy.Name]policy.EnforcementWindow
	changeCount int
}

func (s *policySchedule) put(p policy.Policy) {
	if was, had := s.windows[p.Key()]; was == p.Window && had == (p.Window != policy.EnforcementWindow{}) {
		return
	}
	s.delete(p.Key())
	if p.Window != (policy.EnforcementWindow{}) {
		s.windows[p.Key()] = p.Window
	}
}

func (s *policySchedule) delete(n policy.Name) {
	delete(s.windows, n)
	s.changeCount++
}

// nextBoundary returns the next time at which an enforcement window starts or ends, or the zero time.
func (s *policySchedule) nextBoundary() (next time.Time) {
	for _, window := range s.windows {
		for _, end := range window.Boundaries() {
			if end.After(s.now) && (next.IsZero() || end.Before(next)) {
				next = end
			}
		}
	}
	return next
}

// setTime records the current time. It moves policies whose window has ended to audit mode, and clears the start time
// of policies whose window has started.
func (s *policyStore) setTime(now time.Time) {
	s.schedule.now = now
	for n, t := range s.schedule.windows {
		p, exists := s.enforced[n]
		switch {
		case !exists:
		case t.Expired(now):
			s.storeAudited(p)
		case !p.Window.From.IsZero() && !now.Before(t.From):
			p.Window.From = time.Time{}
			s.storeEnforced(p)
		}
	}
}

// switchoverTimes returns at most two times at which a pod's policies change: the next scheduled change of a
// ClusterNetworkPolicy, and the next scheduled change in the pod's namespace. The limit keeps a pod to three sets of
// chains. Counting the two kinds separately prevents a namespace's schedules from crowding out an administrator's.
func (s *policyStore) switchoverTimes(subject *identity.Identity) []time.Time {
	if len(s.schedule.windows) == 0 {
		return nil
	}
	var all []time.Time
	for _, namespace := range []string{"", subject.Namespace()} {
		var next time.Time
		for p := range s.policiesSelecting(namespace, subject) {
			for _, end := range p.Window.Boundaries() {
				if end.After(s.schedule.now) && (next.IsZero() || end.Before(next)) {
					next = end
				}
			}
		}
		if !next.IsZero() {
			all = append(all, next)
		}
	}
	slices.SortFunc(all, time.Time.Compare)
	return slices.CompactFunc(all, time.Time.Equal)
}

// countOutsideWindow returns the number of enforced policies whose enforcement window does not cover the current time.
func (s *policyStore) countOutsideWindow() (n int) {
	for name := range s.schedule.windows {
		if p, exists := s.enforced[name]; exists && !p.Window.Contains(s.schedule.now) {
			n++
		}
	}
	return n
}
