// Package podip recognizes the IPs that a node's pods can have.
package podip

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy"
)

// InPodCIDRs reports whether a is in one of n's pod CIDRs, and is not that CIDR's network address. During a migration,
// a node that still runs flannel sends its own traffic from the network address, which flannel assigns to flannel.1.
func InPodCIDRs(n policy.Node, a netip.Addr) bool {
	return slices.ContainsFunc(n.PodCIDRs, func(cidr netip.Prefix) bool { return cidr.Contains(a) && a != cidr.Masked().Addr() })
}
