// Package least makes policies of connections that were seen: the least that allow these, and deny the rest.
//
// Input: a Question, that is a cluster, the records that its nodes have, and the workloads that the policies are for. Output: a
// Result, with NetworkPolicies as a person would write them, a ClusterNetworkPolicy for what pods asked for by domain names, and all
// connections that they do not allow, with why. The Name of a rule, which people alone read, says what its peers do not: which nodes, or
// how much more it opens than was seen.
//
// Invariants: every connection that is not in Left is allowed at both ends with the policies in place, as policy.Decide says;
// nothing that policies deny now is opened; a policy selects no pod but those of its workloads; names of other policies
// are not used again, so that to apply the result takes nothing from anybody.
//
// Out of scope: where records come from, and YAML (cmd/kith).
package least

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// Question is what a suggestion is made of.
type Question struct {
	Cluster    policy.Cluster
	Records    []flow.Record
	Targets    []Target
	Directions []policy.Direction
	// Rare says that what was seen only once is allowed, too.
	Rare bool
	// ByAddress says that policies have no domain names: only who may write ClusterNetworkPolicies can apply one that has.
	ByAddress bool
}

// Target is workloads that policies are wanted for: all of a namespace, or those of a name, or kind/name. A * stands for any text.
type Target struct{ Namespace, Workload string }

// String is the target as people write it.
func (t Target) String() string {
	if t.Workload == "" {
		return t.Namespace
	}
	return t.Namespace + "/" + t.Workload
}

// Result is what is suggested.
type Result struct {
	Policies []Policy
	Left     []Left   // what is not allowed, though it was seen
	Notes    []string // what else a person should know before the policies are applied
	Seen     uint64   // how many connections the policies were made of
	Since    time.Time

	world *world
	kept  []*traffic
}

// Policy is one policy, and for whom it is.
type Policy struct {
	policy.Policy
	For string
	// Beside is the ClusterNetworkPolicy that allows what the workload asks for by domain names.
	Beside string
}

// Left is connections that the policies do not allow.
type Left struct {
	From, To string
	Port     string // such as 80/TCP
	Count    uint64
	Why      string
}

// String is the connections in one line.
func (l Left) String() string {
	times := "once"
	if l.Count != 1 {
		times = fmt.Sprintf("%d times", l.Count)
	}
	return fmt.Sprintf("%s → %s %s, %s: %s", l.From, l.To, l.Port, times, l.Why)
}

// Suggest makes policies. An error says that a target does not exist, or that no policies were found that hold what they must.
func Suggest(q Question) (Result, error) {
	w := newWorld(q)
	subjects, err := w.targets(q.Targets)
	if err != nil {
		return Result{}, err
	}
	r := Result{world: w}
	r.missing(q.Records, subjects)
	r.sort(w.traffic(q.Records), q, subjects)
	names := w.namesInUse()
	for _, s := range subjects {
		p, ok := r.policy(s, q.Directions)
		if !ok {
			continue
		}
		p.Name = unusedName(names, s.namespace, s.shortName())
		if more, ok := r.byName(s); ok && slices.Contains(q.Directions, policy.Egress) {
			more.Name = unusedName(names, "", s.namespace+"-"+s.shortName())
			p.Beside = more.Name
			r.Policies = append(r.Policies, more)
		}
		r.Policies = append(r.Policies, p)
	}
	if slices.ContainsFunc(r.Policies, func(p Policy) bool { return p.Beside != "" }) {
		r.note("apply the ClusterNetworkPolicies first, and the NetworkPolicies after the pods have resolved the domain names again: agents only learn IPs from later DNS responses")
	}
	slices.SortFunc(r.Policies, func(a, b Policy) int { return strings.Compare(a.Key().String(), b.Key().String()) })
	var all []policy.Policy
	for _, p := range r.Policies {
		all = append(all, p.Policy)
	}
	return r, r.Check(all)
}

// Check returns an error if one of the connections that the result allows is denied with policies added to those of the cluster.
func (r Result) Check(added []policy.Policy) error {
	with := slices.Concat(r.world.Policies, added)
	for _, t := range r.kept {
		for _, s := range t.samples {
			v := r.world.decide(s, with)
			for _, d := range []policy.Decision{v.Egress, v.Ingress} {
				if !d.Allowed {
					return fmt.Errorf("no policies were found that allow %s → %s %s: %s", t.from.name(), t.to.name(), t.service(), d.Reason)
				}
			}
		}
	}
	return nil
}

// missing notes what no record can say: connections that some node forgot, and those that pods opened before.
func (r *Result) missing(records []flow.Record, subjects []*workload) {
	for _, x := range records {
		if x.Lost > 0 && x.Verdict != flow.Denied {
			r.note("%s lost %d flow records: %s; the policies may deny connections that were not recorded", x.Node, x.Lost, x.Cause)
		} else if r.Since.IsZero() || x.Time.Before(r.Since) {
			r.Since = x.Time
		}
	}
	var older []string
	for _, s := range subjects {
		if slices.ContainsFunc(s.pods, func(p identity.Pod) bool { return !p.Created.IsZero() && r.Since.Sub(p.Created) > brief }) {
			older = append(older, s.String())
		}
	}
	if len(older) > 0 {
		r.note("workloads that started before the first record and may have unrecorded open connections: %s", list(older))
	}
}

// sort parts what has to do with subjects into what is allowed and what is not.
func (r *Result) sort(all []*traffic, q Question, subjects []*workload) {
	concerns := func(t *traffic) bool {
		return slices.ContainsFunc(q.Directions, func(d policy.Direction) bool { return slices.Contains(subjects, t.end(d).workload) })
	}
	usual := habitsOf(all)
	for _, t := range all {
		if !concerns(t) {
			continue
		}
		why := cmp.Or(r.world.impossible(t), usual.odd(t))
		if why == "" && !q.Rare {
			why = usual.rare(t)
		}
		if why != "" {
			r.leave(t, why)
			continue
		}
		r.Seen += t.count()
		r.kept = append(r.kept, t)
	}
}

// leave lists connections, those that differ only in what nobody is interested in as one.
func (r *Result) leave(t *traffic, why string) {
	l := Left{From: t.from.name(), To: t.to.name(), Port: t.service(), Count: max(t.count(), t.denied[policy.Egress], t.denied[policy.Ingress]), Why: why}
	if t.from.outside() {
		l.From = "outside the cluster"
	}
	if why == scan {
		l.Port = "at many ports"
	}
	for i, known := range r.Left {
		if known.From == l.From && known.To == l.To && known.Port == l.Port && known.Why == l.Why {
			r.Left[i].Count += l.Count
			return
		}
	}
	r.Left = append(r.Left, l)
}

// policy returns the policy of a workload, if it needs one.
func (r *Result) policy(s *workload, directions []policy.Direction) (Policy, bool) {
	p := Policy{Policy: policy.Policy{Namespace: s.namespace, Subject: s.selector}, For: s.describe()}
	concerned := slices.ContainsFunc(r.kept, func(t *traffic) bool { return t.from.workload == s || t.to.workload == s })
	switch {
	case !concerned:
		r.note("no traffic was recorded for %s: no policy is suggested for it", s)
		return p, false
	case s.selector == nil:
		r.note("%s has no label that a policy could select: add one, such as app", s)
		return p, false
	}
	for _, d := range directions {
		isolating := r.world.isolating(s, d)
		rules := r.rules(s, d)
		if len(isolating) > 0 {
			r.note("%s is isolated for %s already, by %s: traffic allowed there remains allowed", s, d, strings.Join(isolating, ", "))
			if len(rules) == 0 {
				continue
			}
		}
		if d == policy.Egress {
			p.Egress = &rules
		} else {
			p.Ingress = &rules
		}
	}
	return p, p.Ingress != nil || p.Egress != nil
}

func (r *Result) note(format string, args ...any) {
	r.Notes = append(r.Notes, fmt.Sprintf(format, args...))
}
