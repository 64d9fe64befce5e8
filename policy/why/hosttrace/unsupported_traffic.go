package hosttrace

import (
	"net/netip"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
)

func (n Node) checkUnsupportedTraffic(f agentapi.Flow) (agentapi.Check, bool) {
	network := n.Network()
	from, to := n.classifyAddr(network, f.Source), n.classifyAddr(network, f.Destination)
	if from.location == localPod && (f.Destination.IsMulticast() || f.Destination == netip.AddrFrom4([4]byte{255, 255, 255, 255})) {
		return newCheck(agentapi.CheckRoute, agentapi.CheckFailed, "Kith does not forward multicast or broadcast packets, such as those to %s", f.Destination), true
	}
	if pod, route, found := n.routeIntoPod(from); found && (isOnLink(route) || pod.Key != to.pod.Key) {
		return misrouted(f.Source, pod, route, ": masquerade in that pod"), true
	}
	if pod, route, found := n.routeIntoPod(to); found && (isOnLink(route) || pod.Key != from.pod.Key) {
		return misrouted(f.Destination, pod, route, ", so no reply arrives: run that pod with hostNetwork"), true
	}
	return agentapi.Check{}, false
}

// unknownNodeCheck describes the drop of a packet for the part of the pod range that no known Node has.
func unknownNodeCheck(ip netip.Addr) agentapi.Check {
	check := newCheck(agentapi.CheckRoute, agentapi.CheckFailed, "%s is in the cluster's pod range, but in no pod CIDR that this node knows, so Kith drops "+
		"packets for it: if it is a pod, run kith status; if it is another host, add a route to its network on each node, or narrow podCIDRs", ip)
	check.Cause = agentapi.CauseDroppedByGuard
	return check
}

func isOnLink(r netlink.Route) bool { return r.Gw == nil && r.Via == nil }

// misrouted describes a route that sends an external IP to a pod's interface. ending applies if the pod is its gateway.
func misrouted(ip netip.Addr, pod cni.Attachment, route netlink.Route, ending string) agentapi.Check {
	if isOnLink(route) {
		return newCheck(agentapi.CheckRoute, agentapi.CheckFailed, "other software has routed %s to %s, the interface of a pod that lacks this IP: "+
			"keep the node's DHCP client and network manager off the interfaces kith*", ip, pod.HostInterface)
	}
	check := newCheck(agentapi.CheckRoute, agentapi.CheckFailed, "%s is routed through pod %s/%s, and Kith drops packets from a pod whose source is not that pod's IP%s",
		ip, pod.Pod.Namespace, pod.Pod.Name, ending)
	check.Cause = agentapi.CauseDroppedByGuard
	return check
}

// routeIntoPod returns the node's route to an external address and a local pod, if the route uses that pod's interface.
func (n Node) routeIntoPod(e endpoint) (cni.Attachment, netlink.Route, bool) {
	if e.location != externalHost {
		return cni.Attachment{}, netlink.Route{}, false
	}
	routes, err := netlink.RouteGet(e.address.AsSlice())
	if err != nil || len(routes) == 0 {
		return cni.Attachment{}, netlink.Route{}, false // inspectPath reports a missing route
	}
	link, err := netlink.LinkByIndex(routes[0].LinkIndex)
	for _, pod := range n.Attachments() {
		if err == nil && pod.HostInterface == link.Attrs().Name {
			return pod, routes[0], true
		}
	}
	return cni.Attachment{}, netlink.Route{}, false
}
