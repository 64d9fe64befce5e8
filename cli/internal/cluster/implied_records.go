package cluster

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/frontend"
)

// otherReplicaSuffix follows a pod's name to make it another pod of the same workload.
const otherReplicaSuffix = " (another)"

// withImpliedRecords adds the connections that the recorded ones become when pods scale or move, or when a domain's IP
// changes. Policies must allow those too, although no agent has seen them.
func withImpliedRecords(records []flow.Record) []flow.Record {
	for i, r := range records {
		if r.Destination.Address.IsLoopback() && r.Service.Port() == policy.DNSPort { // stored before policy.EffectiveDestination
			records[i].Destination.Address, records[i].Destination.Port, records[i].Service = r.Service.Addr(), policy.DNSPort, netip.AddrPort{}
		}
		var implied []flow.Record
		isToPodViaService := r.Service.IsValid() && r.Destination.Owner != nil && r.Destination.Pod != ""
		if isToPodViaService && r.Source.Address == r.Destination.Address {
			implied = append(implied, toAnotherReplica(r))
		}
		if isToPodViaService && r.ViaNodePort && r.Verdict == flow.Allowed {
			implied = append(implied, viaAnotherNode(r)...)
		}
		if r.ViaNode.IsValid() && r.Verdict == flow.Allowed {
			implied = append(implied, fromNode(r, r.ViaNode))
		}
		records = append(records, withDistinctTimes(implied)...)
	}
	records = withOtherDomains(records)
	flow.Sort(records)
	return records
}

// withOtherDomains replaces each record's OtherDomains with further records. Those have the count 0 if another record
// has their name, so that no connection is counted twice.
func withOtherDomains(records []flow.Record) []flow.Record {
	isCounted := map[connectionKind]bool{}
	for _, r := range records {
		isCounted[kindOf(r)] = true
	}
	for i, r := range records {
		records[i].Destination.OtherDomains = ""
		for _, other := range withDistinctTimes(toOtherDomains(r)) {
			if isCounted[kindOf(other)] {
				other.Count = 0
			}
			isCounted[kindOf(other)], records = true, append(records, other)
		}
	}
	return records
}

// withDistinctTimes marks the copies of a record as implied. It delays each slightly, because flow.Deduplicate drops
// records with equal times and IPs.
func withDistinctTimes(copies []flow.Record) []flow.Record {
	for i := range copies {
		copies[i].Time, copies[i].Derived = copies[i].Time.Add(time.Duration(i+1)*time.Millisecond), true
	}
	return copies
}

// toOtherDomains returns a copy of r for each further name of its destination. A rule for the recorded name allows
// those connections too, as long as the names share the IP.
func toOtherDomains(r flow.Record) (all []flow.Record) {
	for name := range strings.FieldsSeq(r.Destination.OtherDomains) {
		other, to := r, &r.Destination
		other.Destination.Domain, other.Destination.Aliases, other.Destination.OtherDomains = name, strings.Join(to.Domains(), " "), ""
		if to.Summary != nil {
			summary := *to.Summary
			summary.Name, other.Destination.Summary, other.Count = name, &summary, 1
		}
		all = append(all, other)
	}
	return all
}

// toAnotherReplica converts a connection that a Service sent back to its client, which no policy can deny.
func toAnotherReplica(r flow.Record) flow.Record {
	owner, own := *r.Destination.Owner, r.Destination.Address
	owner.Pod += otherReplicaSuffix
	r.Destination.Owner, r.Destination.Address = &owner, own.Next()
	if own.AsSlice()[own.BitLen()/8-1]%2 == 1 { // stay within the node's pod CIDR
		r.Destination.Address = own.Prev()
	}
	return r
}

// viaAnotherNode converts a connection to a node port of the client's own node. Only that node translates the address,
// so after a move the client connects to the node, and the node connects to the server.
func viaAnotherNode(r flow.Record) []flow.Record {
	toNode := r
	toNode.Destination, toNode.Destination.Port = nodeEndpoint(r, r.Service.Addr()), r.Service.Port()
	toNode.Service, toNode.ViaNodePort = netip.AddrPort{}, false
	return []flow.Record{toNode, fromNode(r, r.Service.Addr())}
}

// viaOwnNode converts the pods' connections to node ports of other nodes. Once a client moves to the node that it
// dials, that node translates the address, and the client connects to the Service's pods directly.
func (f FlowSource) viaOwnNode(records []flow.Record) (implied []flow.Record) {
	for _, r := range records {
		isToNode := r.Destination.Owner != nil && r.Destination.Pod == ""
		if !isToNode || r.Source.QualifiedPodName() == "" || r.Verdict != flow.Allowed {
			continue
		}
		for _, port := range f.Frontends {
			isNodePort := port.NodePort != 0 && port.NodePort == r.Destination.Port // a history stores a scan with port 0
			if isNodePort && port.Target.Protocol.String() == r.Protocol {
				implied = append(implied, withDistinctTimes(f.toBackends(r, port))...)
			}
		}
	}
	return implied
}

// toBackends returns a copy of r for one pod of each workload behind a Service's port.
func (f FlowSource) toBackends(r flow.Record, port frontend.Port) (all []flow.Record) {
	seen := map[string]bool{}
	for _, p := range f.Backends {
		number := port.TargetPortOn(p)
		i := slices.IndexFunc(p.Addresses, func(a netip.Addr) bool { return a.Is4() == r.Source.Address.Is4() })
		if number == 0 || i < 0 {
			continue
		}
		owner := flow.Owner{Namespace: p.Namespace, Pod: p.Name, Labels: p.Labels, Workload: flow.InferWorkload(p.Name, p.Labels), Node: p.Node}
		if key := cmp.Or(owner.Workload, p.Name); !seen[key] {
			direct := r
			direct.Service = netip.AddrPortFrom(r.Destination.Address, r.Destination.Port)
			direct.Destination = flow.Endpoint{Address: p.Addresses[i], Port: number, Owner: &owner}
			all, seen[key] = append(all, direct), true
		}
	}
	return all
}

// fromNode returns r as its server sees it if a node with the given IP masquerades the client.
func fromNode(r flow.Record, ip netip.Addr) flow.Record {
	r.Source, r.Direction = nodeEndpoint(r, ip), flow.Ingress
	r.Service, r.ViaNodePort, r.ViaNode = netip.AddrPort{}, false, netip.Addr{}
	if r.Summary != nil && r.Destination.Address.Is4() != ip.Is4() { // the entry has clients of both families
		for _, network := range r.Destination.Summary.CIDRs {
			if network.Addr().Is4() == ip.Is4() {
				r.Destination.Address = flow.PlaceholderIP(network, flow.Ingress)
			}
		}
	}
	return r
}

// nodeEndpoint returns the endpoint of the node with an IP, in the form that suits r.
func nodeEndpoint(r flow.Record, ip netip.Addr) flow.Endpoint {
	node := flow.Endpoint{Address: ip, Owner: &flow.Owner{Node: ip.String()}}
	if r.Summary != nil {
		node.Summary = &flow.EndpointSummary{Name: "node " + ip.String(), CIDRs: []netip.Prefix{netip.PrefixFrom(ip, ip.BitLen())}}
	}
	return node
}
