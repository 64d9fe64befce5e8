package sim

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// Simulator simulates the paths of packets through the nodes of a cluster, and through the tables that it has of them.
type Simulator struct {
	nodes          map[string]*simulatedNode
	attachmentByIP map[netip.Addr]compile.Attachment
	now            time.Time // the time on all nodes
	// tunneledNodeIPs are the node addresses that are routed into the mesh. Ports that are exempt from tunneling are
	// not modeled, because they do not affect verdicts.
	tunneledNodeIPs []netip.Addr
	// podTargets is like tunneledNodeIPs, for the packets of pods only.
	podTargets []netip.Addr
}

// At returns a copy of p whose nodes' clocks show now. The default is the zero time.
func (p Simulator) At(now time.Time) *Simulator {
	p.now = now
	return &p
}

type simulatedNode struct {
	policy.Node
	table Table // nil for a remote node whose rules are not simulated
}

// underlayInterface is the name of every node's interface to the underlay.
const underlayInterface = "eth0"

func inPodCIDRs(n policy.Node, a netip.Addr) bool {
	return slices.ContainsFunc(n.PodCIDRs, func(p netip.Prefix) bool { return p.Contains(a) })
}

// meshSource returns a flow's source IP in the mesh: a node's traffic to another node uses its mesh IP.
func (p *Simulator) meshSource(f policy.Flow) netip.Addr {
	from, to := p.nodeOf(f.Source), p.nodeOf(f.Destination)
	if from == nil || to == nil || from == to || !slices.Contains(slices.Concat(from.Addresses, from.SecondaryIPs), f.Source) {
		return f.Source
	}
	return addrOfSameFamily(from.MeshIPs, f.Source)
}

// sendPacket simulates one packet along its path. It returns the node, hook and rule that dropped it, or "" if it is
// delivered.
func (p *Simulator) sendPacket(f policy.Flow, conn Conn) (string, error) {
	pkt := Packet{Source: conn.ClientIP, Destination: f.Destination, Protocol: uint8(f.Protocol), Conn: conn, Now: p.now}
	if f.Protocol == identity.TCP || f.Protocol == identity.UDP || f.Protocol == identity.SCTP {
		pkt.Ports = &Ports{Source: 40000, Destination: f.Port}
	}
	if f.Protocol == identity.TCP {
		pkt.TCPFlags = 16
		if conn.State == ruleset.StateNew {
			pkt.TCPFlags = 2
		}
	}
	if conn.Direction == ruleset.Reply {
		pkt.Source, pkt.Destination = pkt.Destination, pkt.Source
		if pkt.Ports != nil {
			pkt.Ports = &Ports{Source: f.Port, Destination: 40000}
		}
	}
	for _, h := range p.route(pkt.Source, pkt.Destination) {
		if h.node.table == nil {
			continue
		}
		by, err := h.traverse(&pkt)
		if by != "" || err != nil {
			return by, err
		}
	}
	return "", nil
}

// nodeHop is the part of a packet's path that crosses one node.
type nodeHop struct {
	node    *simulatedNode
	in, out string // interface names; empty if the node itself is the source or destination
	mac     *ruleset.MAC
	nodeIP  netip.Addr
}

// nodeOf returns the node that has an IP as its own or in its pod CIDRs, or nil for an external IP.
func (p *Simulator) nodeOf(a netip.Addr) *simulatedNode {
	for _, n := range p.nodes {
		if inPodCIDRs(n.Node, a) || slices.Contains(n.Addresses, a) {
			return n
		}
	}
	for _, n := range p.nodes {
		if slices.Contains(n.SecondaryIPs, a) {
			return n
		}
	}
	return nil
}

// endpointNodes returns the nodes of a source and a destination. A link-local address exists on every node, so it
// belongs to the other endpoint's node.
func (p *Simulator) endpointNodes(src, dst netip.Addr) (from, to *simulatedNode) {
	from, to = p.nodeOf(src), p.nodeOf(dst)
	if src.IsLinkLocalUnicast() {
		from = to
	} else if dst.IsLinkLocalUnicast() {
		to = from
	}
	return from, to
}

// isUnknownPodIP reports whether a lies in n's pod CIDRs but belongs to no known pod. The simulation then skips node n,
// which would know more about that pod than the simulation does.
func (p *Simulator) isUnknownPodIP(n *simulatedNode, a netip.Addr) bool {
	_, pod := p.attachmentByIP[a]
	return n != nil && inPodCIDRs(n.Node, a) && !pod && !slices.Contains(n.MeshIPs, a)
}

// route returns the hops from one address to another.
func (p *Simulator) route(src, dst netip.Addr) []nodeHop {
	from, to := p.endpointNodes(src, dst)
	var hops []nodeHop
	local := from == to
	meshed := to != nil && inPodCIDRs(to.Node, dst)
	if from != nil && !p.isUnknownPodIP(from, src) {
		h := nodeHop{node: from, out: underlayInterface, nodeIP: addrOfSameFamily(from.Addresses, src)}
		if a, ok := p.attachmentByIP[src]; ok {
			h.in, h.mac = a.Interface, &a.MAC
		}
		switch a, pod := p.attachmentByIP[dst]; {
		case local && pod:
			h.out = a.Interface
		case local:
			h.out = ""
		case meshed, slices.Contains(p.tunneledNodeIPs, dst), inPodCIDRs(from.Node, src) && slices.Contains(p.podTargets, dst):
			h.out = compile.Devices[0]
		}
		hops = append(hops, h)
	}
	if to == nil || local || p.isUnknownPodIP(to, dst) {
		return hops
	}
	h := nodeHop{node: to, in: underlayInterface, nodeIP: addrOfSameFamily(to.Addresses, dst)}
	if from != nil && meshed && inPodCIDRs(from.Node, src) {
		h.in = compile.Devices[0]
	}
	if a, ok := p.attachmentByIP[dst]; ok {
		h.out = a.Interface
	}
	return append(hops, h)
}

func addrOfSameFamily(as []netip.Addr, like netip.Addr) netip.Addr {
	for _, a := range as {
		if a.Is4() == like.Is4() {
			return a
		}
	}
	return netip.Addr{}
}

// traverse passes a packet through the netfilter hooks of a node, and returns the rule that dropped it, or "". If the
// packet is masqueraded, it updates p, so that the next node sees the new source as the connection's client.
func (h nodeHop) traverse(p *Packet) (string, error) {
	p.In = h.in
	p.Out = h.out
	p.EtherSource = h.mac
	p.MasqueradeIP = h.nodeIP
	var hooks []string
	switch {
	case h.in != "" && h.out != "":
		hooks = []string{"prerouting", "forward", "postrouting"}
	case h.in != "":
		hooks = []string{"prerouting", "input"}
	case h.out != "":
		hooks = []string{"output", "postrouting"}
	}
	for _, hook := range hooks {
		at := *p
		if hook == "prerouting" || hook == "input" {
			at.Out = ""
		}
		if hook == "postrouting" || hook == "output" {
			at.In, at.EtherSource = "", nil
		}
		if hook == "prerouting" && at.In == underlayInterface && inPodCIDRs(h.node.Node, at.Destination) {
			at.Destination = h.nodeIP // external clients reach a pod through a NodePort
		}
		if hook == "postrouting" && at.Out == underlayInterface && at.Conn.Direction == ruleset.Reply {
			at.Source = h.nodeIP // the reply to a NodePort client has the node's source IP
		}
		r, err := EvaluateHook(h.node.table, hook, at)
		if err != nil {
			return "", fmt.Errorf("%s: %w", h.node.Name, err)
		}
		if r.Dropped {
			return h.node.Name + " " + hook + " " + r.DroppedBy, nil
		}
		if r.Masquerade {
			p.Source, p.Conn.ClientIP = h.nodeIP, h.nodeIP
		}
	}
	return "", nil
}
