package sim

import (
	"net/netip"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// Local returns the Paths that one node's agent can simulate, given the network, the local attachments and the kernel's
// table. The rules of other nodes are skipped.
func Local(network compile.Network, attached []compile.Attachment, table Table) *Paths {
	p := &Paths{nodes: map[string]*node{}, veths: map[netip.Addr]compile.Attachment{}, tunneled: network.Exceptions.NodeGuard.Addresses}
	for _, n := range network.Nodes {
		p.nodes[n.Name] = &node{Node: n}
	}
	if own := p.nodes[network.Node]; own != nil {
		own.table = table
	}
	for _, a := range attached {
		for _, address := range a.Addresses {
			p.veths[address] = a
		}
	}
	return p
}

// Passes reports whether a new flow's first packet and its reply get through. If not, dropped names the node, hook,
// chain and rule that drop one of them.
func (p *Paths) Passes(f policy.Flow) (passes bool, dropped string, err error) {
	if a, pod := p.veths[f.Source]; pod && !f.Hairpin && p.veths[f.Destination].Interface == a.Interface {
		return true, "", nil // the pod's own loopback delivers it
	}
	for _, conn := range []Conn{{State: ruleset.StateNew, Direction: ruleset.Original}, {State: ruleset.StateEstablished, Direction: ruleset.Reply}} {
		conn.Original, conn.Reply = p.seen(f), f.Destination
		dropped, err := p.packet(f, conn)
		if dropped != "" || err != nil {
			return false, dropped, err
		}
	}
	return true, "", nil
}

// observedSource returns the source IP with which the local node sees a flow. Traffic from another node, or from its
// pods, to this node's IP arrives with the other node's IP.
func (p *Paths) seen(f policy.Flow) netip.Addr {
	from, to := p.homes(f.Source, f.Destination)
	if from == nil || to == nil || from == to || hosts(to.Node, f.Destination) {
		return p.shown(f)
	}
	if _, pod := p.veths[f.Source]; pod {
		return f.Source
	}
	return pickFamily(from.Addresses, f.Source)
}
