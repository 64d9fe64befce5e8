package diff

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/history"
)

// Usage is the recorded traffic that a diff line covers: the number of connections, and the time of the most recent
// connection.
type Usage struct {
	Count uint64
	Last  time.Time
	// Incomplete is true if the line may cover further recorded connections, whose pods are ambiguous or not compared.
	Incomplete bool
}

// LineUsage returns the recorded traffic that each of r.Lines covers. A recorded pod that r lacks may be any replica of
// its workload, so its connections count only for the lines that cover every replica.
func (r Result) LineUsage(flows []*RecordedFlow) []Usage {
	out := make([]Usage, len(r.Lines))
	bySubject := map[int32][]int{}
	for i, l := range r.Lines {
		for _, s := range l.subjects.ids {
			bySubject[s] = append(bySubject[s], i)
		}
	}
	endpoints := r.endpointsByName()
	find := r.candidateFinder(endpoints)
	for _, s := range flows {
		possible, covered := r.possibleFlows(s, find), map[int]int{}
		for _, f := range possible {
			named, isToAssumedReplica := f, f.From != f.To && f.From.Name == f.To.Name
			if !s.Destination.DomainExpired {
				for _, name := range slices.Backward(s.Destination.Domains()) {
					named.To = cmp.Or(findDomainEndpoint(name, endpoints), named.To)
				}
			}
			for _, i := range slices.Compact(sortInPlace(slices.Concat(bySubject[f.From.groupID], bySubject[f.To.groupID]))) {
				switch l := r.Lines[i]; {
				case !l.covers(f) && !l.covers(named):
				case isToAssumedReplica && l.hasOneSubject(): // such a line does not show the subject as a peer
					out[i].Incomplete = true
				default:
					covered[i]++
				}
			}
		}
		for i, n := range covered {
			if n < len(possible) {
				out[i].Incomplete = true
				continue
			}
			out[i].Count += s.Count
			if s.Last.After(out[i].Last) {
				out[i].Last = s.Last
			}
		}
		if len(covered) == 0 && s.MayChange() { // the pods are not in r, or differ from those that r has
			protocol := identity.Protocol(flow.ProtocolNumber(s.Protocol))
			for i, l := range r.Lines {
				out[i].Incomplete = out[i].Incomplete || l.hasPort(protocol, s.Destination.Port)
			}
		}
	}
	return out
}

// possibleFlows returns the connections between endpoints of r that s may be.
func (r Result) possibleFlows(s *RecordedFlow, find func(flow.Endpoint) candidates) (all []Flow) {
	number := flow.ProtocolNumber(s.Protocol)
	if number < 0 {
		return nil
	}
	client, server := find(s.Source), find(s.Destination)
	sources, destinations := client.all, server.all
	isBetweenPods := s.Source.QualifiedPodName() != "" && s.Destination.QualifiedPodName() != ""
	if isBetweenPods { // otherwise a pod's node matters too
		sources, destinations = client.onePerGroup, server.onePerGroup
	}
	for _, from := range sources {
		for _, to := range destinations {
			f := Flow{from, to, identity.Protocol(number), s.Destination.Port, familyName(familyIndex(s.Destination.Address))}
			switch {
			case to == r.apiServerEndpointFor(s.Destination):
				f.Port = to.apiServerPort
			case isBetweenPods && s.Source.QualifiedPodName() == s.Destination.QualifiedPodName():
				f.To = from
			case isBetweenPods && from == to:
				f.To = new(*to) // another replica, which the policies treat alike
			}
			all = append(all, f)
		}
	}
	return all
}

// candidates are the Endpoints that one end of a recorded flow may be.
type candidates struct{ all, onePerGroup []*Endpoint }

// candidateFinder returns a function that finds the Endpoints for a flow record's endpoint. For a pod that r lacks,
// they are the pods of the same workload that no selector can tell from the recorded pod.
func (r Result) candidateFinder(endpoints map[string][]*Endpoint) func(flow.Endpoint) candidates {
	replicas := map[string]candidates{} // the deleted pods of a workload share one search
	return func(p flow.Endpoint) candidates {
		if p.QualifiedPodName() == "" {
			e := cmp.Or(r.apiServerEndpointFor(p), cmp.Or(endpoints[p.Address.String()]...), r.externalEndpoint(p.Address))
			return candidates{all: slices.DeleteFunc([]*Endpoint{e}, func(e *Endpoint) bool { return e == nil })}
		}
		known := r.knownLabels(p)
		isOtherPod := func(e *Endpoint) bool { return contradicts(e.pods[0], known) && contradicts(e.pods[1], known) }
		for _, e := range endpoints[p.QualifiedPodName()] {
			// A pod without a UID may be a placeholder, which has the name of its workload.
			if e.Name == p.QualifiedPodName() && (e.pods[1].UID != "" || !isOtherPod(e)) {
				return candidates{[]*Endpoint{e}, []*Endpoint{e}}
			}
		}
		workload := cmp.Or(p.Workload, flow.InferWorkload(p.Pod, p.Labels))
		name, historyName := p.Namespace+"/"+workloadBaseName(workload), p.Namespace+"/"+history.WorkloadName(p.Pod, workload)
		key := fmt.Sprintln(name, historyName, known)
		found, isKnown := replicas[key]
		if !isKnown {
			found.all = slices.DeleteFunc(slices.Concat(endpoints[name], endpoints[historyName]), isOtherPod)
			sorted := slices.SortedStableFunc(slices.Values(found.all), func(a, b *Endpoint) int { return cmp.Compare(a.groupID, b.groupID) })
			found.onePerGroup = slices.CompactFunc(sorted, func(a, b *Endpoint) bool { return a.groupID == b.groupID })
			replicas[key] = found
		}
		return found
	}
}

// knownLabels returns the keys and values that a record shows of the labels that policies use. An absent label has the
// empty value.
func (r Result) knownLabels(p flow.Endpoint) (known [][2]string) {
	for _, key := range r.labelKeys {
		if len(p.Labels) > 0 && !p.OmitsLabel(key) {
			known = append(known, [2]string{key, p.Labels[key]})
		}
	}
	return known
}

func contradicts(pod *identity.Pod, known [][2]string) bool {
	return pod == nil || slices.ContainsFunc(known, func(label [2]string) bool { return pod.Labels[label[0]] != label[1] })
}

// endpointsByName lists a pod under its own name, its workload's name, and that workload's name in a traffic history.
func (r Result) endpointsByName() map[string][]*Endpoint {
	endpoints := map[string][]*Endpoint{}
	for _, e := range r.Endpoints {
		var names []string
		switch e.Type {
		case Pod:
			p := e.pods[1]
			names = []string{e.Name, workloadOf(e), p.Namespace + "/" + history.WorkloadName(p.Name, flow.InferWorkload(p.Name, p.Labels))}
		case Node:
			names = []string{e.Address.String()}
		case Domain:
			names = []string{"dns:" + e.Name}
		}
		for _, name := range names {
			endpoints[name] = append(endpoints[name], e)
		}
	}
	return endpoints
}

// findDomainEndpoint returns the most specific Endpoint that matches a domain name, or nil.
func findDomainEndpoint(name string, endpoints map[string][]*Endpoint) *Endpoint {
	found := endpoints["dns:"+name]
	for found == nil && name != "" {
		_, name, _ = strings.Cut(name, ".")
		found = endpoints["dns:*."+name]
	}
	return cmp.Or(found...)
}

// UnmatchedCount counts the recorded connections that LineUsage ignores because their source or destination is not a
// known endpoint. It counts only connections that involve one of the compared namespaces.
func (r Result) UnmatchedCount(flows []*RecordedFlow) (count uint64) {
	find, namespaces := r.candidateFinder(r.endpointsByName()), map[string]bool{}
	for _, e := range r.Endpoints {
		if e.Type == Pod {
			namespaces[e.pods[1].Namespace] = true
		}
	}
	for _, s := range flows {
		unknown := len(find(s.Source).all) == 0 || len(find(s.Destination).all) == 0
		if unknown && (namespaces[s.Source.PodNamespace()] || namespaces[s.Destination.PodNamespace()]) {
			count += s.Count
		}
	}
	return count
}
