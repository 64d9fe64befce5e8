package inspect

import (
	"context"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cni"
)

// InspectWithLimits is like Inspect, but adds a failed check for traffic that Kith drops by design, such as multicast.
// The added check is the root cause, so it is inserted before the other failed checks.
func (n Node) InspectWithLimits(ctx context.Context, f agentapi.Flow, p *agentapi.Passage) {
	n.Inspect(ctx, f, p)
	if limit, found := n.checkUnsupportedTraffic(f); found {
		first := slices.IndexFunc(p.Checks, func(c agentapi.Check) bool {
			return c.Kind != agentapi.CheckSource || c.Result == agentapi.CheckFailed
		})
		if first < 0 {
			first = len(p.Checks)
		}
		p.Checks = slices.Insert(p.Checks, first, limit)
	}
}

func (n Node) checkUnsupportedTraffic(f agentapi.Flow) (agentapi.Check, bool) {
	const spoofingDetail = "Kith drops packets from a pod whose source is not that pod's IP"
	network := n.Network()
	from, to := n.classifyAddr(network, f.Source), n.classifyAddr(network, f.Destination)
	if from.location == localPod && (f.Destination.IsMulticast() || f.Destination == netip.AddrFrom4([4]byte{255, 255, 255, 255})) {
		return newCheck(agentapi.CheckRoute, agentapi.CheckFailed, "Kith does not forward multicast or broadcast packets, such as those to %s", f.Destination), true
	}
	if router, found := n.gatewayPodFor(from); found && router.Key != to.pod.Key {
		return newCheck(agentapi.CheckRoute, agentapi.CheckFailed, "%s is routed through pod %s/%s, and %s: masquerade in that pod",
			f.Source, router.Pod.Namespace, router.Pod.Name, spoofingDetail), true
	}
	if router, found := n.gatewayPodFor(to); found && router.Key != from.pod.Key {
		return newCheck(agentapi.CheckRoute, agentapi.CheckFailed, "%s is routed through pod %s/%s, and %s, so no reply arrives: run that pod with hostNetwork",
			f.Destination, router.Pod.Namespace, router.Pod.Name, spoofingDetail), true
	}
	return agentapi.Check{}, false
}

// gatewayPodFor returns the local pod that is the next hop of the node's route to an external address, if there is such
// a pod.
func (n Node) gatewayPodFor(e endpoint) (cni.Attachment, bool) {
	if e.location != externalHost {
		return cni.Attachment{}, false
	}
	routes, err := netlink.RouteGet(e.address.AsSlice())
	if err != nil || len(routes) == 0 {
		return cni.Attachment{}, false // Inspect reports a missing route
	}
	link, err := netlink.LinkByIndex(routes[0].LinkIndex)
	for _, pod := range n.Attachments() {
		if err == nil && pod.HostInterface == link.Attrs().Name {
			return pod, true
		}
	}
	return cni.Attachment{}, false
}
