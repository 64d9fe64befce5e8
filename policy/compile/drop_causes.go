package compile

import (
	"slices"
	"strings"

	"github.com/kithnet/kith/policy/ruleset"
)

// Cause is the reason for a drop that no policy decided. It is the comment of the drop rule, and the cause label of
// kith_guard_dropped_packets_total.
type Cause string

// The drop causes. Each comment describes the dropped packet.
const (
	LeavesInClear Cause = "leaves-in-clear" // for a remote pod or a tunneled node IP, but routed outside the tunnel
	ComesInClear  Cause = "comes-in-clear"  // from or to a pod IP, but received outside the tunnel
	Untranslated  Cause = "untranslated"    // about to leave the cluster with a pod's source IP, without SNAT
	// sent by a pod with a forged source, as a router, or to the node's loopback
	Spoofed   Cause = "spoofed"
	LinkLocal Cause = "link-local" // routine IPv6 link-local traffic on a pod's interface
	NotOpen   Cause = "not-open"   // from or to a pod whose interface is not open yet, or is already closed
	NotHere   Cause = "not-here"   // received through the tunnel, but not for a local pod
	MeshPort  Cause = "mesh-port"  // for a port reserved for Kith's node-to-node traffic
	// an ICMP error from an invalid sender, or contradicting the confirmed path MTU
	ICMPError    Cause = "icmp-error"
	CutProbe     Cause = "cut-probe"     // another node's path MTU probe that arrived fragmented
	NoConnection Cause = "no-connection" // has no valid conntrack entry, so policies cannot evaluate it
	Limited      Cause = "limited"       // a new connection that exceeds a pod's rate limit
	OtherCause   Cause = "other"         // matched a rule that another process added to the table
)

// Causes returns all causes.
func Causes() []Cause {
	return []Cause{
		LeavesInClear, ComesInClear, Untranslated, Spoofed, LinkLocal, NotOpen, NotHere, MeshPort, ICMPError, CutProbe, NoConnection, Limited, OtherCause,
	}
}

// causeOfChain maps the name of a fixed chain to the cause of its drops. CauseOf handles the exceptions.
var causeOfChain = map[string]Cause{
	"prerouting": ComesInClear, chainFromPod: Spoofed, chainFromMesh: NotHere, "postrouting": LeavesInClear, chainNodeLeaving: LeavesInClear, chainToPod: NotOpen,
	"forward_egress": LinkLocal, "forward_ingress": NotOpen, chainIPVSIngress: NotOpen,
	chainReceivers: NotOpen, chainAdmitted: NotOpen, chainOwnNode: NotOpen, chainByIPVS: NotOpen,
	chainPodErrors: ICMPError, chainMeshErrors: ICMPError, chainOuterErrors: ICMPError, chainErrorKinds: ICMPError, chainUnknownErrors: ICMPError,
	chainFarPorts: MeshPort, chainOwnPorts: MeshPort, chainMeshOnly: MeshPort, chainPieces: CutProbe,
	chainUnjudged: NoConnection, chainClosed: NoConnection, chainLost: NoConnection, chainLostOwn: NoConnection,
}

// CauseOf returns the cause of a drop rule outside the policy chains, given its chain and the sets that it looks up.
// It does not use the rule's comment, which the tables of earlier releases lack.
func CauseOf(chain string, sets []string) Cause {
	looksUp := func(all ...string) bool {
		return slices.ContainsFunc(all, func(set string) bool { return slices.Contains(sets, set) })
	}
	switch {
	case chain == "postrouting" && looksUp(ruleset.SetOwn4, ruleset.SetOwn6):
		return Untranslated
	case chain == chainFromPod && looksUp(ruleset.SetOpened):
		return NotOpen
	case chain == chainFromPod && looksUp(ruleset.SetLinkLocal):
		return LinkLocal
	case strings.HasPrefix(chain, limitPodPrefix):
		return Limited
	case strings.HasPrefix(chain, ruleset.MapProved4), strings.HasPrefix(chain, ruleset.MapProved6):
		return ICMPError
	}
	if cause, ok := causeOfChain[chain]; ok {
		return cause
	}
	return OtherCause
}
