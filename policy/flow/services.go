package flow

import (
	"net/netip"
)

// CopyServices adds the Service to each ingress denial among n records. The denying node sees the connection only after
// DNAT, so the Service comes from the copy of the record on the client's node.
func CopyServices(n int, recordAt func(i int) *Record) {
	type connectionKey struct {
		node, protocol      string
		source, destination netip.AddrPort
	}
	keyOf := func(r *Record) connectionKey {
		return connectionKey{r.Node, r.Protocol, netip.AddrPortFrom(r.Source.Address, r.Source.Port), netip.AddrPortFrom(r.Destination.Address, r.Destination.Port)}
	}
	copies := map[connectionKey]*Record{}
	for i := range n {
		if r := recordAt(i); r.FromNotice && r.Service.IsValid() {
			copies[keyOf(r)] = r
		}
	}
	for i := range n {
		r := recordAt(i)
		if c := copies[keyOf(r)]; c != nil && !r.FromNotice && r.Verdict == Denied && !r.Service.IsValid() {
			r.Service, r.ServiceName = c.Service, c.ServiceName
		}
	}
}
