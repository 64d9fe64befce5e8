package traffic

import (
	"maps"
	"slices"
	"time"

	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/history"
)

// Pods has the label sets of the running pods. The zero value knows no pod.
type Pods struct {
	// ListedAt is when the list was requested. It says nothing about the pods of later records.
	ListedAt  time.Time
	labelSets map[string]bool
}

// Add adds a running pod.
func (p *Pods) Add(namespace, name string, podLabels map[string]string) {
	if p.labelSets == nil {
		p.labelSets = map[string]bool{}
	}
	p.labelSets[labelsKey(namespace, podLabels)] = true
	p.labelSets[labelsKey(namespace, history.PodEndpoint(namespace, name, "", podLabels).Labels)] = true
}

// isPreliminary reports whether r allows a connection that its server's ingress policies may still deny.
func isPreliminary(r *flow.Record) bool {
	return r.Verdict == flow.Allowed && r.Direction == flow.Egress && r.Destination.QualifiedPodName() != ""
}

func auditVerdict(r *flow.Record) flow.Verdict {
	if r.Audit == nil {
		return ""
	}
	return r.Audit.Verdict
}

func (e *entry) hasOutcomeOf(other *entry) bool {
	return e.Verdict == other.Verdict && auditVerdict(e.Record) == auditVerdict(other.Record)
}

// outdatedEntries returns the entries of one row that no longer describe it: denials and audit verdicts that a later
// entry contradicts, and the egress verdicts of connections that are denied at ingress.
func outdatedEntries(row []*entry, pods Pods) map[*entry]bool {
	type podPair struct{ client, server string }
	pairOf := func(e *entry) podPair { return podPair{e.Source.QualifiedPodName(), e.Destination.QualifiedPodName()} }
	outdated, isDeniedAtIngress := map[*entry]bool{}, map[podPair]bool{}
	contradicting := map[storedKind][]*entry{} // spares comparing all pairs of a large workload's denials
	for _, e := range row {
		if e.Verdict == flow.Denied || e.Audit != nil {
			if _, isKnown := contradicting[e.storedKind]; !isKnown {
				contradicting[e.storedKind] = slices.DeleteFunc(slices.Clone(row), func(other *entry) bool {
					return other.hasOutcomeOf(e) || other.Direction != e.Direction && other.Summary == nil
				})
			}
			outdated[e] = slices.ContainsFunc(contradicting[e.storedKind], func(later *entry) bool { return later.supersedes(e, pods) })
		}
		if e.Verdict == flow.Denied && e.Direction == flow.Ingress && !outdated[e] {
			isDeniedAtIngress[pairOf(e)] = true
		}
	}
	for _, e := range row {
		if isPreliminary(e.Record) && e.Audit == nil && isDeniedAtIngress[pairOf(e)] {
			outdated[e] = true
		}
	}
	return outdated
}

// supersedes reports whether e shows that the outcome of old has changed. Both are in one row, with different outcomes.
// Another replica proves nothing unless it has the same labels, or the pod of old is gone.
func (e *entry) supersedes(old *entry, pods Pods) bool {
	if !e.until.After(old.Time) || e.Direction != old.Direction && !e.isEgressOfPeersDenial(old) {
		return false
	}
	isGone := func(podLabels string) bool {
		return podLabels != "" && old.Time.Before(pods.ListedAt) && !pods.labelSets[podLabels]
	}
	isSamePath := isSameHost(e.Source, old.Source) && isSameHost(e.Destination, old.Destination)
	if areLive(e, old) && (isSamePath || isGone(old.clientLabels) || isGone(old.serverLabels)) {
		return true
	}
	coversClient := e.clientLabels == old.clientLabels || isGone(old.clientLabels) || isOtherForm(e.Source, old.Source)
	coversServer := e.serverLabels == old.serverLabels || isGone(old.serverLabels) || isOtherForm(e.Destination, old.Destination)
	return coversClient && coversServer && e.beganAfter(old)
}

func areLive(a, b *entry) bool { return a.Summary == nil && b.Summary == nil }

// isEgressOfPeersDenial reports whether e is the only evidence that can contradict a denial. A client's history has the
// denials of servers in other namespaces, but of their other verdicts only the client's egress entry.
func (e *entry) isEgressOfPeersDenial(denial *entry) bool {
	return denial.Summary != nil && denial.FromNotice && e.Summary != nil && e.Verdict == flow.Allowed
}

// beganAfter reports whether the outcome of e has replaced that of old, and did not exist beside it.
func (e *entry) beganAfter(old *entry) bool {
	if !areLive(e, old) && e.until.Sub(old.Time) > history.RefreshInterval {
		return true // the history would have stored a repeat of old by then
	}
	if e.Direction == old.Direction {
		return e.since.After(old.Time)
	}
	// The denied attempts create the egress entry too. If it is no older than they are, its first reply came later.
	return e.FinalStats != nil && e.Answered && e.first.After(old.first.Add(-time.Minute))
}

// isOtherForm reports whether end may be the pod of old, where one is from a history and the other from an agent. An
// agent keeps a denial longer than the allowed records, so only the history may show the repair.
func isOtherForm(end, old flow.Endpoint) bool {
	if end.Summary == nil || old.Summary != nil {
		return end.Summary == nil && old.Summary != nil
	}
	return workloadOf(old) != "" && maps.Equal(end.Labels, history.PodEndpoint(old.Namespace, old.Pod, "", old.Labels).Labels)
}

// isSameHost reports whether two ends of one row are the same pod, or else the same IP. An ipBlock may allow only some
// IPs of a domain or of the API server.
func isSameHost(a, b flow.Endpoint) bool {
	if a.Owner != nil && b.Owner != nil && a.Pod != "" {
		return a.Pod == b.Pod
	}
	return a.Address == b.Address
}
