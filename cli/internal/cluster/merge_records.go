package cluster

import (
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/history"
)

// connectionKind holds the fields in which an agent's record agrees with the history entry that represents it.
type connectionKind struct {
	client, server string
	direction      flow.Direction
	verdict, audit flow.Verdict
	protocol       string
	port           uint16
}

func kindOf(r flow.Record) connectionKind {
	k := connectionKind{client: endpointKey(r.Source), server: endpointKey(r.Destination), direction: r.Direction, verdict: r.Verdict, protocol: r.Protocol, port: r.Destination.Port}
	if r.Audit != nil {
		k.audit = r.Audit.Verdict
	}
	return k
}

// endpointKey returns the workload, node, domain or single IP of p, or "" if p represents several IPs.
func endpointKey(p flow.Endpoint) string {
	switch {
	case p.Owner != nil && p.Pod != "" && p.Summary != nil:
		return p.Namespace + "/" + p.Workload
	case p.Owner != nil && p.Pod != "":
		return p.Namespace + "/" + history.WorkloadName(p.Pod, p.Workload)
	case p.APIServer:
		return "API server"
	case p.Owner != nil:
		return "node " + p.Node
	case p.DomainExpired:
		return p.Domain + " expired"
	case p.Domain != "":
		return p.Domain
	case p.Summary != nil && (len(p.Summary.CIDRs) != 1 || !p.Summary.CIDRs[0].IsSingleIP()):
		return ""
	}
	return p.Address.String()
}

// MergeRecords returns the agents' recent records, plus the history's records that add information. It counts no
// connection twice, because a single connection would then look like regular traffic.
func MergeRecords(stored, recent []flow.Record) []flow.Record {
	firstByKind := map[connectionKind]time.Time{}
	for _, r := range slices.Backward(recent) {
		firstByKind[kindOf(r)] = r.Time
	}
	all := slices.Clone(recent)
	for _, r := range stored {
		first, isRecent := firstByKind[kindOf(r)]
		switch {
		case !isRecent:
		case r.Summary.First.Before(first.Add(-flow.MergeWindow)) || r.Summary.LongLived || r.ViaNodePort || r.ViaNode.IsValid():
			r.Count = min(r.Count, 1)
		default:
			continue
		}
		all = append(all, r)
	}
	flow.Sort(all)
	return all
}

// forwardedClients returns the history's outside clients of the ports that nodes have used in the recent records. Only
// the history has the IP of a client that another node has forwarded.
func forwardedClients(stored, recent []flow.Record) []flow.Record {
	portOf := func(r flow.Record) connectionKind {
		return connectionKind{server: endpointKey(r.Destination), protocol: r.Protocol, port: r.Destination.Port}
	}
	isUsedByNode := map[connectionKind]bool{}
	for _, r := range recent {
		if r.Source.Owner != nil && r.Source.Pod == "" {
			isUsedByNode[portOf(r)] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(stored), func(r flow.Record) bool { return !r.ViaNode.IsValid() || !isUsedByNode[portOf(r)] })
}

// inferDomains gives a domain name to each egress record without one, if other records show that the same workload
// resolved a name to its IP and used the same port. A record lacks the name if the pod resolved it while no agent
// inspected its DNS responses. A long-lived connection gets no name, because a domain rule would cut it.
func inferDomains(records []flow.Record) {
	type destination struct {
		client, protocol string
		server           netip.AddrPort
	}
	destinationsOf := func(r flow.Record) (all []destination) {
		cidrs := []netip.Prefix{netip.PrefixFrom(r.Destination.Address, r.Destination.Address.BitLen())}
		if r.Destination.Summary != nil {
			cidrs = r.Destination.Summary.CIDRs
		}
		for _, cidr := range cidrs {
			if cidr.IsSingleIP() {
				all = append(all, destination{endpointKey(r.Source), r.Protocol, netip.AddrPortFrom(cidr.Addr(), r.Destination.Port)})
			}
		}
		return all
	}
	domains, expired := map[destination]flow.Endpoint{}, map[destination]bool{}
	for _, r := range records {
		if r.Destination.Domain == "" {
			continue
		}
		for _, d := range destinationsOf(r) {
			domains[d], expired[d] = r.Destination, expired[d] || r.Destination.DomainExpired
		}
	}
	for i, r := range records {
		to := r.Destination
		if r.Direction != flow.Egress || r.IsLongLived() || to.Owner != nil || to.Domain != "" || to.APIServer || to.Summary != nil && len(to.Summary.CIDRs) != 1 {
			continue
		}
		if all := destinationsOf(r); len(all) == 1 {
			to.Domain, to.Aliases, to.DomainExpired = domains[all[0]].Domain, domains[all[0]].Aliases, expired[all[0]]
			records[i].Destination = to
		}
	}
}
