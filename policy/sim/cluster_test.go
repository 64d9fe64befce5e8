package sim

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/ruleset"
)

// compileCluster returns a Simulator that has the compiled ruleset of every node.
func compileCluster(c policy.Cluster) *Simulator {
	p := &Simulator{nodes: map[string]*simulatedNode{}, attachmentByIP: map[netip.Addr]compile.Attachment{}}
	for _, n := range c.Nodes {
		p.nodes[n.Name] = &simulatedNode{Node: n, table: compiletest.MemoryTable(compiletest.NodeRuleset(c, n.Name))}
		for _, a := range compiletest.NodeInput(c, n.Name).Attachments {
			for _, addr := range a.Addresses {
				p.attachmentByIP[addr] = a
			}
		}
	}
	return p
}

// Ruleset returns the ruleset of a node.
func (p *Simulator) Ruleset(name string) ruleset.Ruleset {
	return ruleset.Ruleset(p.nodes[name].table.(compiletest.MemoryTable))
}

// SimulateFlow reports whether a flow is delivered. It simulates the first packet, a later packet and a reply, plus an
// untracked packet if the flow is between a pod and its own node. Policies apply to whole connections, so it returns an
// error if these packets get different verdicts.
func (p *Simulator) SimulateFlow(f policy.Flow) (delivered bool, trace string, err error) {
	if a, pod := p.attachmentByIP[f.Source]; pod && !f.Hairpin && p.attachmentByIP[f.Destination].Interface == a.Interface {
		return true, "", nil // a pod reaches its own IP over its loopback interface, which no rule sees
	}
	var droppedBy []string
	conns := []Conn{
		{State: ruleset.StateNew, Direction: ruleset.Original},
		{State: ruleset.StateEstablished, Direction: ruleset.Original},
		{State: ruleset.StateEstablished, Direction: ruleset.Reply},
	}
	switch untracked := (Conn{State: ruleset.StateUntracked}); {
	case f.Untracked:
		conns = []Conn{untracked}
	case p.isBetweenPodAndItsNode(f) && f.Port != policy.DNSPort: // an untracked query is one to a DNS cache
		conns = append(conns, untracked)
	}
	for _, conn := range conns {
		conn.ClientIP, conn.ServerIP = p.meshSource(f), f.Destination
		by, err := p.sendPacket(f, conn)
		if err != nil {
			return false, "", err
		}
		droppedBy = append(droppedBy, by)
	}
	for _, by := range droppedBy {
		if (by == "") != (droppedBy[0] == "") {
			return false, "", fmt.Errorf("walk %v: packets of one connection fare differently: %q", f, droppedBy)
		}
	}
	return droppedBy[0] == "", strings.Join(droppedBy, "; "), nil
}

// isBetweenPodAndItsNode reports whether one endpoint of a flow is a pod, and the other is that pod's node.
func (p *Simulator) isBetweenPodAndItsNode(f policy.Flow) bool {
	from, to := p.endpointNodes(f.Source, f.Destination)
	_, source := p.attachmentByIP[f.Source]
	_, destination := p.attachmentByIP[f.Destination]
	return from == to && source != destination
}
