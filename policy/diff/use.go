package diff

import (
	"cmp"
	"slices"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/flow"
)

// Use is what a line carried.
type Use struct {
	Count uint64
	Last  time.Time
}

// Uses returns what each line carried of connections that were seen. Pods that are gone count as their workload.
func (r Result) Uses(seen []*Seen) []Use {
	out := make([]Use, len(r.Lines))
	bySubject := map[int32][]int{}
	for i, l := range r.Lines {
		for _, s := range l.subjects {
			bySubject[s] = append(bySubject[s], i)
		}
	}
	ends := map[string]*End{}
	for _, e := range slices.Backward(r.Ends) {
		switch e.Sort {
		case Pod:
			ends[e.Name], ends[workloadOf(e)] = e, cmp.Or(ends[workloadOf(e)], e)
		case Node:
			ends[e.Address.String()] = e
		}
	}
	for _, s := range seen {
		from, to, number := r.end(s.Source, ends), r.end(s.Destination, ends), protocolNumber(s.Protocol)
		if from == nil || to == nil || number < 0 {
			continue
		}
		f := Flow{from, to, identity.Protocol(number), s.Destination.Port, familyName(family(s.Destination.Address))}
		var about []int
		for _, e := range []*End{from, to} {
			about = append(about, bySubject[e.kind]...)
		}
		slices.Sort(about)
		for _, i := range slices.Compact(about) {
			if r.Lines[i].Holds(f) {
				out[i].Count += s.Count
				if s.Last.After(out[i].Last) {
					out[i].Last = s.Last
				}
			}
		}
	}
	return out
}

// end is the one that a party was, or would be now.
func (r Result) end(p flow.Party, ends map[string]*End) *End {
	if podOf(p) == "" {
		return cmp.Or(ends[p.Address.String()], r.Outside(p.Address))
	}
	workload := withoutKind(cmp.Or(p.Workload, flow.Workload(p.Pod, p.Labels)))
	return cmp.Or(ends[podOf(p)], ends[p.Namespace+"/"+workload])
}
