package compile

import (
	"strings"

	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/ruleset"
)

// DropCause is the reason why a packet was dropped by a rule other than a policy rule. It appears as the drop rule's
// comment, and as the "cause" label of the metric kith_guard_dropped_packets_total.
type DropCause string

// The drop causes. Each comment describes the dropped packet.
const (
	CleartextOut DropCause = base.CleartextOut // for a remote pod or a tunneled node IP, but routed outside the tunnel
	CleartextIn  DropCause = base.CleartextIn  // from or to a pod IP, but received outside the tunnel
	Untranslated DropCause = base.Untranslated // about to leave the cluster with a pod's source IP, without SNAT
	NodeDeleted  DropCause = base.NodeDeleted  // for a pod CIDR that no Node has any more
	NodeUnknown  DropCause = base.NodeUnknown  // for the cluster's pod range, but for no pod CIDR of a known Node
	UnassignedIP DropCause = base.Unassigned   // a SYN for an IP of this node's pod CIDRs that no pod has
	// sent by a pod with a forged source address, as a router advertisement or redirect, or to the node's loopback
	// address
	Spoofed   DropCause = base.Spoofed
	LinkLocal DropCause = base.LinkLocal // routine IPv6 link-local traffic on a pod's interface
	// from or to a pod whose interface is blocked, because it is not set up yet or was removed
	InterfaceBlocked DropCause = base.InterfaceBlocked
	NotLocal         DropCause = base.NotLocal // received through the tunnel, but not for a local pod
	MeshPort         DropCause = base.MeshPort // for a port reserved for Kith's node-to-node traffic
	// an ICMP error from an invalid sender, or one that reports less than the confirmed path MTU
	ICMPError        DropCause = base.ICMPError
	FragmentedProbe  DropCause = base.FragmentedProbe  // another node's path MTU probe that arrived fragmented
	NoConntrackEntry DropCause = base.NoConntrackEntry // has no valid conntrack entry, so policies cannot evaluate it
	RateLimited      DropCause = "limited"             // a new connection that exceeds a pod's rate limit
	NoGateway        DropCause = "no-gateway"          // selected by an EgressGateway, but about to leave without one of its addresses
	Unsolicited      DropCause = "unsolicited"         // received from an egress gateway, but not a reply to a selected pod
	OtherCause       DropCause = "other"               // matched a rule that another process added to the table
)

// DropCauses returns all causes.
func DropCauses() []DropCause {
	return []DropCause{
		CleartextOut, CleartextIn, Untranslated, Spoofed, LinkLocal, InterfaceBlocked, NotLocal, MeshPort, ICMPError, FragmentedProbe, NoConntrackEntry, RateLimited,
		NoGateway, Unsolicited, NodeDeleted, NodeUnknown, UnassignedIP, OtherCause,
	}
}

// DropCauseOf returns the cause of a drop rule outside the policy chains, given its chain and the sets that it looks
// up. It does not use the rule's comment, which a table found at startup may lack.
func DropCauseOf(chain string, sets []string) DropCause {
	if cause, ok := base.CauseOf(chain, sets); ok {
		return DropCause(cause)
	}
	switch {
	case chain == chainNodeLeaving, chain == chainNodeGuard, chain == chainNodePodsGuard:
		return CleartextOut
	case chain == chainGatewayReplies:
		return Unsolicited
	case strings.HasPrefix(chain, ruleset.GatewayChainPrefix):
		return NoGateway
	case strings.HasPrefix(chain, podLimitChainPrefix):
		return RateLimited
	case strings.HasPrefix(chain, ruleset.ChainConfirmedMTU4), strings.HasPrefix(chain, ruleset.ChainConfirmedMTU6):
		return ICMPError
	}
	return OtherCause
}
