package hosttrace

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/policy/compile"
)

// nonExemptPort is an arbitrary port that is not exempt from node-to-node encryption.
const nonExemptPort = 50123

// RoutesThroughTunnel reports whether the kernel routes TCP connections to a node's address through the mesh.
func RoutesThroughTunnel(node netip.Addr) bool {
	return routesThroughMesh(unix.IPPROTO_TCP, nonExemptPort, netip.AddrPortFrom(node, nonExemptPort))
}

func routesThroughMesh(protocol uint8, sourcePort uint16, to netip.AddrPort) bool {
	name, err := netwalk.OutgoingInterface(protocol, sourcePort, to)
	return err == nil && slices.Contains(compile.Devices[:], name)
}

// sourceAfterSNAT returns the source endpoint as this node sees it, after the sending node's SNAT. A node's traffic to
// pods has the node's mesh IP as its source, and a pod's traffic to another node has the address of the pod's node.
func sourceAfterSNAT(guard compile.TunneledNodeTraffic, f agentapi.Flow, from, dialed endpoint) endpoint {
	toPodCIDR := dialed.location == localPod || anyPrefixContains(dialed.node.PodCIDRs, dialed.address)
	switch {
	case from.location == remoteNode && toPodCIDR:
		from.location, from.address = remotePodCIDR, addrOfSameFamily(from.node.MeshIPs, from.address)
	case from.location == remotePodCIDR && !toPodCIDR:
		from.location, from.address = remoteNode, addrOfSameFamily(from.node.Addresses, from.address)
		// Both nodes exempt the same ports, so the opposite direction tells how the connection arrives.
		if dialed.location == localNode && guard.CoversPod(f.Protocol, netip.AddrPortFrom(from.address, f.Dialed().Port())) {
			from.interfaces, from.mark = compile.Devices[:], guard.PodsMark
		}
	}
	if from.location == remoteNode && routesThroughMesh(f.Protocol, f.Dialed().Port(), netip.AddrPortFrom(from.address, nonExemptPort)) {
		from.interfaces = compile.Devices[:]
	}
	return from
}

// keepsNodeIP reports whether a connection from another node to its own NodePort arrives with that node's IP as its
// source, instead of its mesh IP.
func keepsNodeIP(guard compile.TunneledNodeTraffic, f agentapi.Flow, from endpoint) bool {
	return f.ViaSourceNodePort && from.location == remoteNode && slices.Contains(guard.SameSite, from.address) &&
		from.address == addrOfSameFamily(from.node.Addresses, from.address)
}

// resolveDestinationRoute looks up whether a flow to another node enters the tunnel, records that in trace.Encrypted,
// and returns the destination with its expected interfaces. If nftables drops unencrypted traffic to the destination
// (guard.Covers and guard.CoversPod), only the WireGuard devices are expected, so that netwalk reports any other route
// as a failure.
func resolveDestinationRoute(guard compile.TunneledNodeTraffic, f agentapi.Flow, from, to endpoint, trace *agentapi.NodeTrace) endpoint {
	if to.location != remoteNode && to.location != remotePodCIDR && to.location != unmigratedPodCIDR {
		return to
	}
	destination := netip.AddrPortFrom(f.Destination, f.Port)
	isFromPod := from.location == localPod || from.mark != 0 // a NodePort may forward a remote pod's connection
	if isFromPod && to.location == remoteNode && guard.CoversPod(f.Protocol, destination) {
		to.interfaces, to.mark = compile.Devices[:], guard.PodsMark
	}
	name, err := netwalk.OutgoingInterfaceForMark(f.Protocol, nonExemptPort, destination, to.mark)
	if err != nil {
		return to // netwalk.Walk reports the routing error
	}
	trace.Encrypted = new(slices.Contains(compile.Devices[:], name))
	if to.location == remoteNode && (*trace.Encrypted || guard.Covers(f.Protocol, destination)) {
		to.interfaces = compile.Devices[:]
	}
	return to
}
