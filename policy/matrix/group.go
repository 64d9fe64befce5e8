package matrix

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/phrase"
)

// Group is a set of endpoints with the same namespace and labels that no policy distinguishes.
type Group struct {
	Name      string // the name of the only member, or the members' common prefix followed by *
	Endpoints []Endpoint
}

// Groups partitions endpoints into groups with identical connectivity. others holds the endpoints on the
// other axis of the matrix. If any of them is not a pod, then pods on different nodes are put in different groups,
// because a verdict may depend on the node.
func (m *Matrix) Groups(endpoints, others []Endpoint) []Group {
	withNodes := slices.ContainsFunc(others, func(e Endpoint) bool {
		return slices.ContainsFunc(e.Addresses, func(a netip.Addr) bool { return m.lookupAddr(a).pod == nil })
	})
	index := map[string]int{}
	var out []Group
	for _, e := range endpoints {
		key := e.Namespace + " " + identity.MakeLabels(e.Labels).String()
		if e.IsAPIServer() || e.IsDomain() {
			key += " " + e.Name
		}
		for _, a := range e.Addresses {
			s := m.lookupAddr(a)
			key += " " + phrase.Family(a) + strconv.Itoa(s.classID)
			if withNodes {
				key += "@" + strconv.Itoa(s.nodeIndex)
			}
		}
		i, known := index[key]
		if !known {
			i = len(out)
			index[key] = i
			out = append(out, Group{})
		}
		out[i].Endpoints = append(out[i].Endpoints, e)
	}
	for i := range out {
		out[i].Name = groupName(out[i].Endpoints)
	}
	return out
}

func groupName(endpoints []Endpoint) string {
	name := endpoints[0].Name
	if len(endpoints) == 1 {
		return name
	}
	for _, e := range endpoints[1:] {
		for !strings.HasPrefix(e.Name, name) {
			name = name[:len(name)-1]
		}
	}
	return name + "*"
}
