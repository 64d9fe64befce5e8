package traffic

import (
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
	for _, e := range row {
		if e.Verdict == flow.Denied || e.Audit != nil {
			outdated[e] = slices.ContainsFunc(row, func(later *entry) bool { return later.supersedes(e, pods) })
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

// supersedes reports whether e shows that the outcome of old, an entry of the same row, has changed.
func (e *entry) supersedes(old *entry, pods Pods) bool {
	if !e.until.After(old.Time) || e.hasOutcomeOf(old) {
		return false
	}
	if e.Summary != nil && old.Summary == nil {
		return false // the agents' records are more precise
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
	if old.Summary == nil && isSamePod(e.Source, old.Source) && isSamePod(e.Destination, old.Destination) {
		return true
	}
	// A history may omit the repeats of RefreshInterval.
	isCertainlyLater := old.Summary != nil && e.until.Sub(old.Time) > history.RefreshInterval
	isGone := func(podLabels string) bool {
		return podLabels != "" && old.Time.Before(pods.ListedAt) && !pods.labelSets[podLabels]
	}
	if old.Summary == nil && (isGone(old.clientLabels) || isGone(old.serverLabels)) {
		return true
	}
	standsFor := func(newLabels, oldLabels string) bool {
		return newLabels == oldLabels || isGone(oldLabels) || old.Summary != nil && e.Summary == nil
	}
	return (since.After(old.Time) || isCertainlyLater) && standsFor(e.clientLabels, old.clientLabels) && standsFor(e.serverLabels, old.serverLabels)
}

// isSamePod reports whether two ends of one row are the same pod, or are no pods.
func isSamePod(a, b flow.Endpoint) bool {
	return a.Owner == b.Owner || a.Owner != nil && b.Owner != nil && a.Pod == b.Pod
}
