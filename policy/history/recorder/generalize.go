package recorder

import (
	"maps"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy/history"
)

// The numbers of distinct values beyond which further ones are merged into a more general entry.
const (
	maxRunNames = 16 // names of Jobs, and of pods without a controller, per namespace
	// Beyond maxLabelSets per workload, labels with new values are omitted. Beyond maxGeneralLabelSets, all are.
	maxLabelSets, maxGeneralLabelSets = 4, 16
	// Beyond maxAliasSets per domain, aliases are omitted. A CDN may keep changing them.
	maxAliasSets = 4
	// The limits on the peers of each kind, per workload and direction.
	maxNodePeers, maxExternalPeers, maxDomainPeers = 8, 32, 64
	// The limits on denied or unanswered entries: maxFailedPorts per peer, and maxFailedEntries per workload and
	// direction.
	maxFailedPorts, maxFailedEntries = 10, 64
	// maxAnsweredPorts limits the ports per peer. Further ones cannot be generalized, and become a gap.
	maxAnsweredPorts = 100
)

// generalizer keeps scans, crawlers and the churn of pods from filling a history. It counts a namespace's entries by
// several criteria, and maps a new entry that exceeds a limit to a more general one.
type generalizer struct {
	distinct  map[uint64]bool // hashes of the counted pairs of group and member
	counts    map[uint64]int  // by hash of the group
	labelSets map[string][]map[string]string
}

func newGeneralizer() *generalizer {
	return &generalizer{distinct: map[uint64]bool{}, counts: map[uint64]int{}, labelSets: map[string][]map[string]string{}}
}

// count counts a member of a group, and reports whether it is new.
func (g *generalizer) count(group, member string) bool {
	key := hash64(group + "\n" + member)
	if g.distinct[key] {
		return false
	}
	g.distinct[key] = true
	g.counts[hash64(group)]++
	return true
}

// exceeds reports whether member is new to a group that already has limit members.
func (g *generalizer) exceeds(group, member string, limit int) bool {
	return g.counts[hash64(group)] >= limit && !g.distinct[hash64(group+"\n"+member)]
}

// add counts an entry that the history has.
func (g *generalizer) add(e history.Entry) {
	for _, p := range []history.Endpoint{e.Subject, e.Peer} {
		if p.Kind != history.KindWorkload {
			continue
		}
		g.count(runGroup(p), p.Name)
		if g.count(p.String(), p.Key()) {
			g.labelSets[p.String()] = append(g.labelSets[p.String()], p.Labels)
		}
	}
	if len(e.Peer.Aliases) > 0 {
		g.count(e.Peer.String(), e.Peer.Key())
	}
	g.count(peerGroup(e), e.Peer.Name)
	g.count(portGroup(e), e.Key())
	if !e.Answered {
		g.count(failureGroup(e), e.Key())
	}
}

// generalize returns the entry that represents e, or false if there is none.
func (g *generalizer) generalize(e history.Entry) (history.Entry, bool) {
	e.Subject, e.Peer = g.generalizeWorkload(e.Subject), g.generalizeWorkload(e.Peer)
	switch kind := e.Peer.Kind; {
	case kind == history.KindNode && g.exceeds(peerGroup(e), e.Peer.Name, maxNodePeers):
		e.Peer.Name = history.Wildcard
	case kind == history.KindExternal && g.exceeds(peerGroup(e), e.Peer.Name, maxExternalPeers),
		kind == history.KindDomain && g.exceeds(peerGroup(e), e.Peer.Name, maxDomainPeers):
		e.Peer, e.OtherDomains = history.Endpoint{Kind: history.KindExternal, Name: history.Wildcard}, nil
	case len(e.Peer.Aliases) > 0 && g.exceeds(e.Peer.String(), e.Peer.Key(), maxAliasSets):
		e.Peer.Aliases = nil
	}
	if e.Answered {
		return e, !g.exceeds(portGroup(e), e.Key(), maxAnsweredPorts)
	}
	answered := e
	if answered.Answered = true; g.distinct[hash64(portGroup(answered)+"\n"+e.Key())] {
		return e, true
	}
	if g.exceeds(portGroup(e), e.Key(), maxFailedPorts) {
		e = asScan(e)
	}
	if g.exceeds(failureGroup(e), e.Key(), maxFailedEntries) {
		e = asScan(e)
		e.Peer, e.PeerCIDRs = history.Endpoint{Kind: history.KindUnknown}, nil
		e.ClientsByDay = nil
	}
	return e, true
}

func asScan(e history.Entry) history.Entry {
	e.DomainExpired = false
	e.Scan, e.Port, e.PortNames, e.Services, e.LongLived = true, 0, nil, nil, false
	return e
}

func (g *generalizer) generalizeWorkload(p history.Endpoint) history.Endpoint {
	if p.Kind != history.KindWorkload {
		return p
	}
	if kind, _, _ := strings.Cut(p.Name, "/"); (kind == "Job" || kind == "Pod") && g.exceeds(runGroup(p), p.Name, maxRunNames) {
		p.Name = kind + "/" + history.Wildcard
	}
	if !g.exceeds(p.String(), p.Key(), maxLabelSets) {
		return p
	}
	// Pod/* and Job/* may have more label sets, because they represent unrelated pods. In any other workload, a label
	// with a new value is taken for a version, and is omitted below.
	if limit := maxGeneralLabelSets / 2; strings.HasSuffix(p.Name, "/"+history.Wildcard) && !g.exceeds(p.String(), p.Key(), limit) {
		return p
	}
	known, kept := g.labelSets[p.String()], maps.Clone(p.Labels)
	omitted := slices.Clone(p.OmittedLabels)
	for key, value := range p.Labels {
		if !slices.ContainsFunc(known, func(labels map[string]string) bool { v, has := labels[key]; return has && v == value }) {
			delete(kept, key)
			omitted = append(omitted, key)
		}
	}
	slices.Sort(omitted)
	if p.Labels, p.OmittedLabels = kept, omitted; g.exceeds(p.String(), p.Key(), maxGeneralLabelSets) {
		p.Labels, p.OmittedLabels = nil, []string{history.Wildcard}
	}
	return p
}

func runGroup(p history.Endpoint) string {
	kind, _, _ := strings.Cut(p.Name, "/")
	return "runs " + p.Namespace + " " + kind
}

func failureGroup(e history.Entry) string {
	return strings.Join([]string{"failures", e.Subject.Key(), string(e.Direction), string(e.Verdict), string(e.Audit)}, "\t")
}

func peerGroup(e history.Entry) string {
	return strings.Join([]string{"peers", failureGroup(e), string(e.Peer.Kind), outcome(e)}, "\t")
}

func portGroup(e history.Entry) string {
	return strings.Join([]string{"ports", failureGroup(e), e.Peer.Key(), e.Protocol, outcome(e)}, "\t")
}

// outcome returns the part of a group's name that separates answered connections from failed attempts. Failed attempts
// therefore do not use up the limits of answered connections.
func outcome(e history.Entry) string {
	if e.Answered {
		return "answered"
	}
	return "failed"
}
