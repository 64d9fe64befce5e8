package connectivity

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/phrase"
)

// maxNodesNamed limits the node names in the reason why a check did not run.
const maxNodesNamed = 5

// unavailableInFamily returns a check for each reason why connections are omitted in the IP family of like. During a
// conversion to dual stack, pods, nodes and Services get the second family at different times. The checks that report
// such a difference are named Start, so that they appear with every selection of checks.
func (t topology) unavailableInFamily(like netip.Addr) (all []check) {
	family := phrase.Family(like)
	var withoutPodIP, withoutNodeIP []string
	for _, n := range t.Nodes {
		if !hasAddressOfSameFamily(n.OpenPod.Addresses, like) {
			withoutPodIP = append(withoutPodIP, n.Name)
		} else if !hasAddressOfSameFamily(n.Addresses, like) {
			withoutNodeIP = append(withoutNodeIP, n.Name)
		}
	}
	if len(withoutPodIP) == len(t.Nodes) {
		return []check{{Name: Pods, Title: "pod → pod over " + family, SkipReason: "pods have no " + family + " addresses"}}
	}
	if len(withoutPodIP) > 0 {
		reason := fmt.Sprintf("no usable %s pod CIDR on %s; see kith status", family, phrase.List(withoutPodIP, maxNodesNamed))
		all = append(all, check{Name: Start, Title: family + " on some nodes", SkipReason: reason})
	}
	if len(withoutNodeIP) > 0 {
		reason := fmt.Sprintf("no %s InternalIP on %s; see the kubelet's --node-ip", family, phrase.List(withoutNodeIP, maxNodesNamed))
		all = append(all, check{Name: Start, Title: "pod → node over " + family + " on some nodes", SkipReason: reason})
	}
	if !hasAddressOfSameFamily(t.ServiceIPs, like) {
		all = append(all, check{Name: Start, Title: "pod → Service over " + family, SkipReason: "the cluster has no " + family + " Service range"})
	}
	return all
}

// unusedPodCIDRs returns a failure for each pod CIDR in whose IP family the node's test pods have no IP, although other
// pods or the Service have one. That is a fault, such as a CIDR that the agent rejects, and not a stage of a
// conversion.
func (t topology) unusedPodCIDRs() (all []Failure) {
	inUse := slices.Clone(t.ServiceIPs)
	for _, n := range t.Nodes {
		inUse = slices.Concat(inUse, n.OpenPod.Addresses, n.ClosedPod.Addresses)
	}
	for _, n := range t.Nodes {
		assigned := inSharedFamilies(n.OpenPod.Addresses, n.ClosedPod.Addresses)
		for _, text := range n.podCIDRs {
			cidr, err := netip.ParsePrefix(text)
			if err == nil && hasAddressOfSameFamily(inUse, cidr.Addr()) && !hasAddressOfSameFamily(assigned, cidr.Addr()) {
				all = append(all, Failure{From: n.Name, Observed: "a test pod got no IP from the pod CIDR " + text})
			}
		}
	}
	return all
}

// inSharedFamilies returns the destinations in whose IP family each of the other lists has an address.
func inSharedFamilies(destinations []netip.Addr, others ...[]netip.Addr) []netip.Addr {
	shared := slices.Clone(destinations)
	for _, other := range others {
		shared = slices.DeleteFunc(shared, func(a netip.Addr) bool { return !hasAddressOfSameFamily(other, a) })
	}
	return shared
}

// destinationsFor returns the IPs of a server that a client should reach. Without a shared IP family, it returns all of
// them, so that the check fails instead of testing nothing.
func destinationsFor(client pod, server []netip.Addr) []netip.Addr {
	if shared := inSharedFamilies(server, client.Addresses); len(shared) > 0 {
		return shared
	}
	return server
}

func hasAddressOfSameFamily(all []netip.Addr, like netip.Addr) bool {
	return slices.ContainsFunc(all, func(a netip.Addr) bool { return a.Is4() == like.Is4() })
}

// haveSameFamilies reports whether two nodes have the same IP families, both for their pods and for their own IPs.
func (t topology) haveSameFamilies(a, b string) bool {
	type families struct{ pods4, pods6, node4, node6 bool }
	byNode := map[string]families{}
	for _, n := range t.Nodes {
		byNode[n.Name] = families{
			pods4: slices.ContainsFunc(n.OpenPod.Addresses, netip.Addr.Is4), pods6: slices.ContainsFunc(n.OpenPod.Addresses, netip.Addr.Is6),
			node4: slices.ContainsFunc(n.Addresses, netip.Addr.Is4), node6: slices.ContainsFunc(n.Addresses, netip.Addr.Is6),
		}
	}
	return byNode[a] == byNode[b]
}
