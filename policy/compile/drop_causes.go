package compile

import (
	"strings"

	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/ruleset"
)

// Cause is the reason why a packet was dropped by a rule other than a policy rule. It appears as the drop rule's
// comment, and as the "cause" label of the metric kith_guard_dropped_packets_total.
type Cause string

// The drop causes. Each comment describes the dropped packet.
const (
	LeavesInClear Cause = base.LeavesInClear // for a remote pod or a tunneled node IP, but routed outside the tunnel
	ComesInClear  Cause = base.ComesInClear  // from or to a pod IP, but received outside the tunnel
	Untranslated  Cause = base.Untranslated  // about to leave the cluster with a pod's source IP, without SNAT
	NodeDeleted   Cause = base.NodeDeleted   // for a pod CIDR that no Node has any more
	NodeUnknown   Cause = base.NodeUnknown   // for the cluster's pod range, but for no pod CIDR of a known Node
	UnassignedIP  Cause = base.Unassigned    // a SYN for an IP of this node's pod CIDRs that no pod has
	// sent by a pod with a forged source address, as a router advertisement or redirect, or to the node's loopback
	// address
	Spoofed   Cause = base.Spoofed
	LinkLocal Cause = base.LinkLocal // routine IPv6 link-local traffic on a pod's interface
	// from or to a pod whose interface is blocked, because it is not set up yet or was removed
	NotOpen  Cause = base.NotOpen
	NotHere  Cause = base.NotHere  // received through the tunnel, but not for a local pod
	MeshPort Cause = base.MeshPort // for a port reserved for Kith's node-to-node traffic
	// an ICMP error from an invalid sender, or one that reports less than the confirmed path MTU
	ICMPError    Cause = base.ICMPError
	CutProbe     Cause = base.CutProbe     // another node's path MTU probe that arrived fragmented
	NoConnection Cause = base.NoConnection // has no valid conntrack entry, so policies cannot evaluate it
	Limited      Cause = "limited"         // a new connection that exceeds a pod's rate limit
	NoGateway    Cause = "no-gateway"      // selected by an EgressGateway, but about to leave without one of its addresses
	Unsolicited  Cause = "unsolicited"     // received from an egress gateway, but not a reply to a selected pod
	OtherCause   Cause = "other"           // matched a rule that another process added to the table
)

// Causes returns all causes.
func Causes() []Cause {
	return []Cause{
		LeavesInClear, ComesInClear, Untranslated, Spoofed, LinkLocal, NotOpen, NotHere, MeshPort, ICMPError, CutProbe, NoConnection, Limited,
		NoGateway, Unsolicited, NodeDeleted, NodeUnknown, UnassignedIP, OtherCause,
	}
}

// CauseOf returns the cause of a drop rule outside the policy chains, given its chain and the sets that it looks up.
// It does not use the rule's comment, which the tables of earlier releases lack.
func CauseOf(chain string, sets []string) Cause {
	if cause, ok := base.CauseOf(chain, sets); ok {
		return Cause(cause)
	}
	switch {
	case chain == chainNodeLeaving, chain == chainNodeGuard, chain == chainNodePodsGuard:
		return LeavesInClear
	case chain == chainGatewayReplies:
		return Unsolicited
	case strings.HasPrefix(chain, ruleset.GatewayChainPrefix):
		return NoGateway
	case strings.HasPrefix(chain, podLimitChainPrefix):
		return Limited
	case strings.HasPrefix(chain, ruleset.MapProved4), strings.HasPrefix(chain, ruleset.MapProved6):
		return ICMPError
	}
	return OtherCause
}
