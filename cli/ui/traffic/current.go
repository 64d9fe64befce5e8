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
func (e *entry) supersedes(old *entry, pods Pods) bool {
	if !e.until.After(old.Time) {
		return false
	}
	since := e.since
	if e.Direction != old.Direction {
		// A client's history has the denials of servers in other namespaces, but of their other verdicts only the
		// client's egress entry. That entry also exists for the denied attempts.
		isOnlyEvidence := old.Summary != nil && old.FromNotice && e.Summary != nil && e.Verdict == flow.Allowed
		if !isOnlyEvidence || e.Protocol == "TCP" && e.FinalStats != nil && !e.Answered {
			return false
		}
		if isAnswered := e.FinalStats != nil && e.Answered; isAnswered && e.first.After(old.first.Add(-time.Minute)) {
			since = e.Time // it began with the denial, so its first reply came later
		}
	}
	isGone := func(podLabels string) bool {
		return podLabels != "" && old.Time.Before(pods.ListedAt) && !pods.labelSets[podLabels]
	}
	areLive := old.Summary == nil && e.Summary == nil
	if areLive && (isSameHost(e.Source, old.Source) && isSameHost(e.Destination, old.Destination) || isGone(old.clientLabels) || isGone(old.serverLabels)) {
		return true
	}
	// A history may omit the repeats of RefreshInterval.
	isLater := since.After(old.Time) || !areLive && e.until.Sub(old.Time) > history.RefreshInterval
	standsFor := func(end, oldEnd flow.Endpoint, newLabels, oldLabels string) bool {
		// An agent keeps a denial longer than the allowed records, so only the history may show the repair.
		isStoredForm := e.Summary != nil && old.Summary == nil && oldLabels != "" &&
			maps.Equal(end.Labels, history.PodEndpoint(oldEnd.Namespace, oldEnd.Pod, "", oldEnd.Labels).Labels)
		return newLabels == oldLabels || isGone(oldLabels) || old.Summary != nil && e.Summary == nil || isStoredForm
	}
	return isLater && standsFor(e.Source, old.Source, e.clientLabels, old.clientLabels) && standsFor(e.Destination, old.Destination, e.serverLabels, old.serverLabels)
}

// isSameHost reports whether two ends of one row are the same pod, or else the same IP. An ipBlock may allow only some
// IPs of a domain or of the API server.
func isSameHost(a, b flow.Endpoint) bool {
	if a.Owner != nil && b.Owner != nil && a.Pod != "" {
		return a.Pod == b.Pod
	}
	return a.Address == b.Address
}
