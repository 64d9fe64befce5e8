package cluster

import (
	"net/netip"
	"strings"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

// anotherReplica follows a pod's name to make it another pod of the same workload.
const anotherReplica = " (another)"

// withImpliedRecords adds the connections that the recorded ones become when pods scale or move, or when a domain's IP
// changes. Policies must allow those too, although no agent has seen them.
func withImpliedRecords(records []flow.Record) []flow.Record {
	for _, r := range records {
		var implied []flow.Record
		if r.Source.Address == r.Destination.Address && r.Service.IsValid() && r.Source.Who != nil {
			implied = append(implied, toAnotherReplica(r))
		}
		if r.ViaNodePort && r.Verdict == flow.Allowed {
			implied = append(implied, viaAnotherNode(r)...)
		}
		for name := range strings.FieldsSeq(r.Destination.OtherDomains) {
			// A rule for the recorded name allows the connection too, as long as the names share the IP.
			other := r
			other.Destination.Domain, other.Destination.Aliases = name, strings.Join(r.Destination.Domains(), " ")
			implied = append(implied, other)
		}
		for i := range implied {
			implied[i].Time = r.Time.Add(time.Duration(i+1) * time.Millisecond) // flow.Once would drop a record with equal time and IPs
		}
		records = append(records, implied...)
	}
	flow.Sort(records)
	return records
}

// toAnotherReplica converts a connection that a Service sent back to its client, which no policy can deny.
func toAnotherReplica(r flow.Record) flow.Record {
	who, own := *r.Destination.Who, r.Destination.Address
	who.Pod += anotherReplica
	r.Destination.Who, r.Destination.Address = &who, own.Next()
	if own.AsSlice()[own.BitLen()/8-1]%2 == 1 { // stay within the node's pod CIDR
		r.Destination.Address = own.Prev()
	}
	return r
}

// viaAnotherNode converts a connection to a node port of the client's own node. Only that node translates the address,
// so after a move the client connects to the node, and the node connects to the server.
func viaAnotherNode(r flow.Record) []flow.Record {
	ip := r.Service.Addr()
	node := flow.Party{Address: ip, Who: &flow.Who{Node: ip.String()}}
	if r.Summary != nil {
		node.Summary = &flow.PartySummary{Name: "node " + ip.String(), CIDRs: []netip.Prefix{netip.PrefixFrom(ip, ip.BitLen())}}
	}
	port := r.Service.Port()
	r.Service, r.ViaNodePort = netip.AddrPort{}, false
	toNode, fromNode := r, r
	toNode.Destination, toNode.Destination.Port = node, port
	fromNode.Source, fromNode.End = node, flow.Ingress
	return []flow.Record{toNode, fromNode}
}
