package diff

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/flow"
)

// Usage is the recorded traffic that a diff line covers: the number of connections, and the time of the most recent
// connection.
type Usage struct {
	Count uint64
	Last  time.Time
}

// LineUsage returns the recorded traffic that each of r.Lines covers. A deleted pod is matched by its workload.
func (r Result) LineUsage(flows []*RecordedFlow) []Usage {
	out := make([]Usage, len(r.Lines))
	bySubject := map[int32][]int{}
	for i, l := range r.Lines {
		for _, s := range l.subjectGroupIDs {
			bySubject[s] = append(bySubject[s], i)
		}
	}
	endpoints := r.endpointsByName()
	for _, s := range flows {
		from, to, number := r.findEndpoint(s.Source, endpoints), r.findEndpoint(s.Destination, endpoints), protocolNumber(s.Protocol)
		if from == nil || to == nil || number < 0 {
			continue
		}
		f := Flow{from, to, identity.Protocol(number), s.Destination.Port, familyName(familyIndex(s.Destination.Address))}
		if to == r.apiServerEndpointFor(s.Destination) {
			f.Port = to.apiServerPort
		}
		named := f
		if !s.Destination.DomainExpired {
			for _, name := range slices.Backward(s.Destination.Domains()) {
				named.To = cmp.Or(findDomainEndpoint(name, endpoints), named.To)
			}
		}
		var lineIndexes []int
		for _, e := range []*Endpoint{from, to} {
			lineIndexes = append(lineIndexes, bySubject[e.groupID]...)
		}
		slices.Sort(lineIndexes)
		for _, i := range slices.Compact(lineIndexes) {
			if r.Lines[i].covers(f) || r.Lines[i].covers(named) {
				out[i].Count += s.Count
				if s.Last.After(out[i].Last) {
					out[i].Last = s.Last
				}
			}
		}
	}
	return out
}

// findEndpoint returns the Endpoint for a flow record's endpoint, or for another pod of its workload. It returns nil if
// there is none.
func (r Result) findEndpoint(p flow.Endpoint, endpoints map[string]*Endpoint) *Endpoint {
	if p.QualifiedPodName() == "" {
		return cmp.Or(r.apiServerEndpointFor(p), endpoints[p.Address.String()], r.externalEndpoint(p.Address))
	}
	workload := workloadBaseName(cmp.Or(p.Workload, flow.InferWorkload(p.Pod, p.Labels)))
	return cmp.Or(endpoints[p.QualifiedPodName()], endpoints[p.Namespace+"/"+workload])
}

func (r Result) endpointsByName() map[string]*Endpoint {
	endpoints := map[string]*Endpoint{}
	for _, e := range slices.Backward(r.Endpoints) {
		switch e.Type {
		case Pod:
			endpoints[e.Name], endpoints[workloadOf(e)] = e, cmp.Or(endpoints[workloadOf(e)], e)
		case Node:
			endpoints[e.Address.String()] = e
		case Domain:
			endpoints["dns:"+e.Name] = e
		}
	}
	return endpoints
}

// findDomainEndpoint returns the most specific Endpoint that matches a domain name, or nil.
func findDomainEndpoint(name string, endpoints map[string]*Endpoint) *Endpoint {
	e := endpoints["dns:"+name]
	for e == nil && name != "" {
		_, name, _ = strings.Cut(name, ".")
		e = endpoints["dns:*."+name]
	}
	return e
}

// UnmatchedCount counts the recorded connections that LineUsage ignores because their source or destination is not a
// known endpoint. It counts only connections that involve one of the compared namespaces.
func (r Result) UnmatchedCount(flows []*RecordedFlow) (count uint64) {
	endpoints, namespaces := r.endpointsByName(), map[string]bool{}
	for _, e := range r.Endpoints {
		if e.Type == Pod {
			namespaces[e.pods[1].Namespace] = true
		}
	}
	for _, s := range flows {
		unknown := r.findEndpoint(s.Source, endpoints) == nil || r.findEndpoint(s.Destination, endpoints) == nil
		if unknown && (namespaces[s.Source.PodNamespace()] || namespaces[s.Destination.PodNamespace()]) {
			count += s.Count
		}
	}
	return count
}
