package sim

import (
	"net/netip"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// ForNode returns a simulator for a single node, built from what that node's agent knows: the network, the local
// attachments and the kernel's table. Other nodes are assumed to pass every packet. The chains of egress gateways and
// the guard of the pod range are skipped, because their verdict depends on routes: see Forward.
func ForNode(network compile.Network, attached []compile.Attachment, table Table) *Simulator {
	p := &Simulator{nodes: map[string]*simulatedNode{}, attachmentByIP: map[netip.Addr]compile.Attachment{}, tunneledNodeIPs: network.Exceptions.NodeTraffic.Addresses}
	p.podTargets = network.Exceptions.NodeTraffic.PodTargets
	for _, n := range network.Nodes {
		p.nodes[n.Name] = &simulatedNode{Node: n}
	}
	if own := p.nodes[network.Node]; own != nil {
		own.table = withoutRouteGuards{table}
	}
	for _, a := range attached {
		for _, address := range a.Addresses {
			p.attachmentByIP[address] = a
		}
	}
	return p
}

// IsDelivered reports whether a new flow's first packet and its reply get through. If not, dropped names the node,
// hook, chain and rule that drop one of them.
func (p *Simulator) IsDelivered(f policy.Flow) (passes bool, dropped string, err error) {
	if a, pod := p.attachmentByIP[f.Source]; pod && !f.Hairpin && p.attachmentByIP[f.Destination].Interface == a.Interface {
		return true, "", nil // a pod reaches its own IP over its loopback interface, which no rule sees
	}
	conns := []Conn{{State: ruleset.StateNew, Direction: ruleset.Original}, {State: ruleset.StateEstablished, Direction: ruleset.Reply}}
	if f.Untracked {
		conns = []Conn{{State: ruleset.StateUntracked}}
	}
	for _, conn := range conns {
		conn.ClientIP, conn.ServerIP = p.observedSource(f), f.Destination
		dropped, err := p.sendPacket(f, conn)
		if dropped != "" || err != nil {
			return false, dropped, err
		}
	}
	return true, "", nil
}

// observedSource returns the source IP that the local node sees for a flow. Traffic from another node or its pods to
// this node's IP is masqueraded, so it arrives with the other node's IP.
func (p *Simulator) observedSource(f policy.Flow) netip.Addr {
	from, to := p.endpointNodes(f.Source, f.Destination)
	if from == nil || to == nil || from == to || inPodCIDRs(to.Node, f.Destination) {
		return p.meshSource(f)
	}
	if _, pod := p.attachmentByIP[f.Source]; pod {
		return f.Source
	}
	return addrOfSameFamily(from.Addresses, f.Source)
}
