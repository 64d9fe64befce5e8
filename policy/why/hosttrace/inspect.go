// Package hosttrace verifies a flow's path on this node for `kith why`.
//
// Input: a flow, the cluster's nodes, and the local pods' attachments. Output: the results of checks in the node's and
// the pods' network namespaces, added to the flow's trace (agentapi.NodeTrace); and on request an agentapi.Probe, the
// result of a real connection attempt, or an agentapi.LookupResult, the result of a real DNS lookup.
//
// Invariants:
//   - A check passes only on evidence: state read from the kernel, or a reply that was received.
//   - Inspect sends nothing but ICMP echo requests to the next node.
//   - A probe or lookup starts only from this node or its pods, is subject to their policies, and has a timeout.
//
// Out of scope: Kith's policy rules (policy/why/ruletrace), and combining the findings of several nodes (policy/why).
package hosttrace

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// Node provides the agent state that the checks need.
type Node struct {
	Network     func() compile.Network
	Attachments func() []cni.Attachment
	// CheckLink returns an error if a pod's interface differs from what CNI ADD created.
	CheckLink func(context.Context, cni.Attachment) error
	// ConntrackFull returns a message if the conntrack table is full, and nil otherwise.
	ConntrackFull func() []string
	// OwnerOf, if set, returns the name of another node that has an IP as a secondary address, or "".
	OwnerOf  func(netip.Addr) string
	Gateways Gateways
	Sockets  *ProbeSockets
}

// location classifies an IP address relative to this node.
type location int

const (
	externalHost      location = iota
	localPod                   // a pod that Kith attached on this node
	localNode                  // one of this node's addresses
	unattachedPodIP            // an IP in this node's pod CIDR that no attached pod has
	remoteNode                 // another node's address
	remotePodCIDR              // in another node's pod CIDR, reached through the tunnel
	unmigratedPodCIDR          // in the pod CIDR of a node that still uses the previous CNI plugin
)

type endpoint struct {
	location
	address netip.Addr
	node    policy.Node
	pod     cni.Attachment
	// interfaces lists the interfaces through which a remoteNode or unmigratedPodCIDR address must be reached. It is
	// empty if any route is acceptable.
	interfaces []string
	// mark selects the route to a remoteNode address into the tunnel, for a pod's connection and its replies.
	mark uint32
}

// tunnelled reports whether the endpoint is reached through the mesh.
func (e endpoint) tunnelled() bool {
	return e.location == remotePodCIDR || e.location == remoteNode && len(e.interfaces) > 0
}

func (n Node) classifyAddr(network compile.Network, a netip.Addr) endpoint {
	for _, pod := range n.Attachments() {
		if slices.Contains(pod.Addresses, a) {
			return endpoint{location: localPod, address: a, pod: pod}
		}
	}
	for _, node := range network.Nodes {
		e := endpoint{address: a, node: node}
		switch isNodeAddr, inCIDR := slices.Contains(append(node.AllIPs(), node.SecondaryIPs...), a), anyPrefixContains(node.PodCIDRs, a); {
		case isNodeAddr && node.Name == network.Node:
			e.location = localNode
		case inCIDR && node.Name == network.Node:
			e.location = unattachedPodIP
		case inCIDR && slices.Contains(network.Exceptions.PreviousNodes, node.Name):
			e.location, e.interfaces = unmigratedPodCIDR, network.Exceptions.PreviousInterfaces
		case inCIDR:
			e.location = remotePodCIDR
		case isNodeAddr:
			e.location = remoteNode
		default:
			continue
		}
		return e
	}
	return endpoint{address: a}
}

func (e endpoint) netwalkSide() netwalk.Side {
	switch e.location {
	case localPod:
		return netwalk.Side{Interfaces: []string{e.pod.HostInterface}}
	case remotePodCIDR:
		return netwalk.Side{Interfaces: compile.Devices[:]}
	}
	return netwalk.Side{Local: e.location == localNode, Interfaces: e.interfaces}
}

func (e endpoint) podName() string {
	if e.location != localPod {
		return ""
	}
	return e.pod.Pod.Namespace + "/" + e.pod.Pod.Name
}

// Inspect adds this node's checks of flow f to trace. If Kith drops such traffic by design, as it does multicast,
// that is the root cause, and its check precedes the other failed checks.
func (n Node) Inspect(ctx context.Context, f agentapi.Flow, trace *agentapi.NodeTrace) {
	n.inspectPath(ctx, f, trace)
	if unsupported, found := n.checkUnsupportedTraffic(f); found {
		first := slices.IndexFunc(trace.Checks, func(c agentapi.Check) bool {
			return c.Kind != agentapi.CheckSource || c.Result == agentapi.CheckFailed
		})
		if first < 0 {
			first = len(trace.Checks)
		}
		trace.Checks = slices.Insert(trace.Checks, first, unsupported)
	}
}

// inspectPath adds the checks of the pods, routes, firewalls and tunnel on the flow's path through this node.
func (n Node) inspectPath(ctx context.Context, f agentapi.Flow, trace *agentapi.NodeTrace) {
	network := n.Network()
	from, to := n.classifyAddr(network, f.Source), n.classifyAddr(network, f.Destination)
	if to.location == externalHost && trace.HasDialedIP && !f.Via.IsValid() {
		to.location, to.node = localNode, network.LocalNode()
	}
	trace.SourcePod, trace.DestinationPod = from.podName(), to.podName()
	if to.location != localNode && n.inspectGateway(ctx, f, from, trace) {
		return
	}
	// An earlier rule, such as that for a deleted Node, has another remedy.
	if trace.DroppedBy == "" && to.location == externalHost && anyPrefixContains(network.PodRanges, to.address) {
		trace.Checks, trace.GuardCause = append(trace.Checks, unknownNodeCheck(to.address)), string(compile.NodeUnknown)
		return
	}
	guard := network.Exceptions.NodeTraffic
	if keepsNodeIP(guard, f, from) {
		from.interfaces, trace.Source = compile.Devices[:], from.address
	} else {
		from = sourceAfterSNAT(guard, f, from, n.classifyAddr(network, f.Dialed().Addr()))
	}
	to = resolveDestinationRoute(guard, f, from, to, trace)
	c := netwalk.Connection{
		Protocol: f.Protocol, Source: from.address, Dialed: f.Dialed(), Target: netip.AddrPortFrom(f.Destination, f.Port),
		Client: from.netwalkSide(), Server: to.netwalkSide(), Masquerade: isMasqueraded(network, from, to),
		MarkTowardMesh: from.mark | to.mark,
	}
	if from.location != localPod || f.Source != c.Dialed.Addr() { // a pod's traffic to its own IP stays inside the pod
		if from.location == localPod {
			trace.Checks = append(trace.Checks, n.checkClient(ctx, from.pod, c))
		}
		trace.Checks = append(trace.Checks, n.checkNode(from, to, c)...)
		trace.Checks = append(trace.Checks, checkPeers(ctx, network, from, to)...)
		trace.Checks = append(trace.Checks, checkSourceAddress(network, c, from, to)...)
		n.inspectUnderlayHop(ctx, c, from, to, trace)
	}
	if to.location == localPod {
		check := n.checkServer(ctx, to.pod, c)
		if trace.Checks = append(trace.Checks, check); check.Result == agentapi.CheckDiverted {
			trace.Listening, trace.ListensOn = nil, nil
		}
	}
}

func isMasqueraded(network compile.Network, from, to endpoint) bool {
	if from.location != localPod {
		return to.location == remotePodCIDR
	}
	return to.location == remoteNode || to.location == externalHost && !anyPrefixContains(network.NoMasquerade, to.address)
}

func (n Node) checkNode(from, to endpoint, c netwalk.Connection) []agentapi.Check {
	const notAttachedFormat = "Kith has attached no pod with the IP %s, and drops its traffic"
	switch {
	case from.location == unattachedPodIP && to.location == unattachedPodIP:
		return []agentapi.Check{newCheck(agentapi.CheckSource, agentapi.CheckDiverted, "Kith has attached neither pod; another CNI plugin may connect them")}
	case from.location == unattachedPodIP:
		return []agentapi.Check{newCheck(agentapi.CheckSource, agentapi.CheckFailed, notAttachedFormat, from.address)}
	case to.location == unattachedPodIP:
		return []agentapi.Check{newCheck(agentapi.CheckDestination, agentapi.CheckFailed, notAttachedFormat, to.address)}
	}
	all := netwalk.Walk(c)
	for _, full := range n.ConntrackFull() {
		all = append(all, newCheck(agentapi.CheckConntrack, agentapi.CheckFailed, "%s", full))
	}
	return all
}

func newCheck(kind agentapi.CheckKind, result agentapi.CheckResult, format string, args ...any) agentapi.Check {
	return agentapi.Check{Kind: kind, Result: result, Detail: fmt.Sprintf(format, args...)}
}

// firstNotPassed returns the first check that did not pass.
func firstNotPassed(all []agentapi.Check) (agentapi.Check, bool) {
	for _, c := range all {
		if c.Result != agentapi.CheckPassed {
			return c, true
		}
	}
	return agentapi.Check{}, false
}

func anyPrefixContains(prefixes []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(a) })
}

// addrOfSameFamily returns the first address in all that has the same IP family as reference. If there is none, it
// returns reference.
func addrOfSameFamily(all []netip.Addr, reference netip.Addr) netip.Addr {
	if i := slices.IndexFunc(all, func(a netip.Addr) bool { return a.Is4() == reference.Is4() }); i >= 0 {
		return all[i]
	}
	return reference
}
