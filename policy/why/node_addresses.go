package why

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy"
)

// nodeWithInterface returns the node to which the network delivers packets for an IP, or "" if that is not known.
func (snap Snapshot) nodeWithInterface(a netip.Addr) string {
	if i := slices.IndexFunc(snap.Cluster.Nodes, func(n policy.Node) bool { return slices.Contains(n.Addresses, a) }); i >= 0 {
		return snap.Cluster.Nodes[i].Name
	}
	if ownerNodes := snap.SecondaryIPOwners[a]; len(ownerNodes) == 1 {
		return ownerNodes[0]
	}
	return ""
}

// primaryAddresses returns the first IP of each family of the node that t names.
func (snap Snapshot) primaryAddresses(t Target) (all []netip.Addr) {
	for _, family := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		if a := snap.nodeAddress(t.Name, family); t.Kind == kindNode && a != family {
			all = append(all, a)
		}
	}
	return all
}

// asSeenFrom returns e for a client on the given node, which delivers packets for its own IPs locally.
func (e endpoint) asSeenFrom(node string) endpoint {
	if slices.Contains(e.ownerNodes, node) {
		e.node, e.ownerNodes = node, []string{node}
	}
	return e
}

// withSecondaryAddresses adapts a path to the secondary addresses at its ends, and returns the cluster in which its
// policies must be evaluated. Only the node that has such an address knows it as a node's.
func (snap Snapshot) withSecondaryAddresses(c *connectionPath) policy.Cluster {
	for _, e := range []endpoint{c.from, c.to, snap.endpointAt(c.dialedAddr.Addr()).asSeenFrom(c.from.node)} {
		if len(e.ownerNodes) > 1 && (c.service == nil || c.service.frontendType != viaExternalIP) {
			c.assumption = fmt.Sprintf("%s is on several nodes (%s), and this trace assumes %s", e.address, strings.Join(e.ownerNodes, ", "), e.node)
		}
	}
	if len(c.from.ownerNodes) > 0 && c.from.node != c.to.node && c.ingressFlow.Source == c.from.address {
		c.ingressFlow.Source = snap.nodeAddress(c.from.node, c.from.address) // the tunnel translates it
	}
	cluster := snap.Cluster
	for _, e := range []endpoint{c.from, c.to} {
		i := slices.IndexFunc(cluster.Nodes, func(n policy.Node) bool { return n.Name == e.node })
		if len(e.ownerNodes) > 0 && c.from.node == c.to.node && i >= 0 {
			cluster.Nodes = slices.Clone(cluster.Nodes)
			cluster.Nodes[i].SecondaryIPs = []netip.Addr{e.address}
		}
	}
	return cluster
}

// withLinkLocalDestination returns the path with the source's node as its destination, if that node reports that it has
// the destination's link-local IP. No API object lists such IPs.
func (c connectionPath) withLinkLocalDestination(source *agentapi.NodeTrace) *connectionPath {
	if source != nil && source.IsLinkLocalOfNode && c.to.node == "" {
		c.to.node = c.from.node
	}
	return &c
}

// WithLocalDestination returns the trace to the source's own node, and true, if the response of that node shows that it
// receives the connection itself. NodeLocal DNSCache does so with a Service's IP, by exempting that IP from conntrack.
// The caller must then query the agents again.
//
// A Service without a ready endpoint stops the connection even then. For a workload on several nodes, the result is
// unknown if the policies deny the Service itself, because another node may lack that server.
func (trace Trace) WithLocalDestination(source Response) (Trace, bool) {
	c := trace.path
	if c == nil || c.from.node == "" || source.NodeTrace == nil || !source.NodeTrace.HasDialedIP {
		return trace, false
	}
	isUntracked := slices.ContainsFunc(source.NodeTrace.Checks, func(check agentapi.Check) bool { return check.Cause == agentapi.CauseUntracked })
	isUnlisted := c.service == nil && c.to.node == ""
	if !isUntracked && !isUnlisted {
		return trace, false
	}
	to := endpoint{address: c.dialedAddr.Addr(), node: c.from.node, ownerNodes: []string{c.from.node}}
	f := policy.Flow{Source: c.from.address, Destination: to.address, Protocol: c.egressFlow.Protocol, Port: c.dialedAddr.Port(), Untracked: isUntracked}
	local := connectionPath{from: c.from, to: to, egressFlow: f, ingressFlow: f, sendingNode: to.node, dialedAddr: c.dialedAddr}
	if trace.isDeniedElsewhere {
		local.assumption = fmt.Sprintf("the policies deny the pods on other nodes, unless those nodes have %s too", to.address)
	}
	trace = Trace{query: trace.query, nodeConditions: trace.nodeConditions, gaps: trace.gaps, otherFamily: trace.otherFamily}
	if c.service != nil {
		trace.otherPathsSummary = fmt.Sprintf("the path to a server on %s, such as a DNS cache, because that node has the IP and does not translate it", to.node)
	}
	return Snapshot{Cluster: c.cluster, InvalidPolicies: c.invalidPolicies}.choosePath(trace, []connectionPath{local}), true
}

// WithObservedSource returns the trace with the source IP that the source's node has reported in its response, and true
// if the next node does not know that IP as the source node's. The caller must then query the agents again.
func (trace Trace) WithObservedSource(source Response) (Trace, bool) {
	if trace.path == nil || trace.path.from.node == "" || source.NodeTrace == nil || !source.NodeTrace.SentFrom.IsValid() {
		return trace, false
	}
	c, sentFrom := *trace.path, source.NodeTrace.SentFrom
	if c.from.pod == nil && trace.query.From.Address.IsValid() {
		sentFrom = c.from.address // the client binds its socket to this IP
	}
	if slices.ContainsFunc(c.cluster.Nodes, func(n policy.Node) bool { return slices.Contains(n.Addresses, sentFrom) }) {
		return trace, false
	}
	if c.sentFrom = sentFrom; cmp.Or(c.dnatNode, c.to.node) == c.to.node || c.dnatNode == c.from.node {
		c.ingressFlow.Source = sentFrom
		c.evaluatePolicies(c.cluster, trace.query.To)
	}
	trace.path = &c
	return trace, true
}

// dialsAddressBehindNAT reports whether the client connects to an IP that a Node lists, but no interface has.
func (c *connectionPath) dialsAddressBehindNAT() bool {
	return slices.ContainsFunc(c.cluster.Nodes, func(n policy.Node) bool { return slices.Contains(n.UnverifiedIPs, c.dialedAddr.Addr()) }) && len(c.to.ownerNodes) == 0
}
