package base

import (
	"slices"
	"strings"

	"github.com/kithnet/kith/policy/ruleset"
)

// The causes for which fixed chains drop packets. Each is a rule comment and a metric label; see compile.DropCause.
const (
	CleartextOut     = "leaves-in-clear"
	CleartextIn      = "comes-in-clear"
	Untranslated     = "untranslated"
	NodeDeleted      = "node-deleted"
	NodeUnknown      = "node-unknown"
	Unassigned       = "unassigned"
	Spoofed          = "spoofed"
	LinkLocal        = "link-local"
	InterfaceBlocked = "not-open"
	NotLocal         = "not-here"
	MeshPort         = "mesh-port"
	ICMPError        = "icmp-error"
	FragmentedProbe  = "cut-probe"
	NoConntrackEntry = "no-connection"
)

// causeOfChain maps the name of a fixed chain to the usual cause of its drops. CauseOf handles the chains that drop for
// more than one cause.
var causeOfChain = map[string]string{
	"prerouting": CleartextIn, chainFromPod: Spoofed, ChainFromMesh: NotLocal, "postrouting": CleartextOut, ChainToPod: InterfaceBlocked,
	"forward_egress": LinkLocal, "forward_ingress": InterfaceBlocked, chainIPVSIngress: InterfaceBlocked,
	chainIngressDispatch: InterfaceBlocked, ChainIngressAccept: InterfaceBlocked, chainPodHostTraffic: InterfaceBlocked, chainUntracked: InterfaceBlocked, chainIPVSEgress: InterfaceBlocked,
	chainPodICMPErrors: ICMPError, ChainMeshICMPErrors: ICMPError, chainExternalICMPErrors: ICMPError, ChainICMPErrorTypes: ICMPError, chainUntrackedICMPErrors: ICMPError,
	chainMeshPortsForward: MeshPort, chainMeshPortsInput: MeshPort, ChainMeshOnly: MeshPort, chainFragmentedProbes: FragmentedProbe,
	chainHostNoConntrack: NoConntrackEntry, chainForwardNoConntrack: NoConntrackEntry, chainForwardLostTCP: NoConntrackEntry, chainHostLostTCP: NoConntrackEntry,
	ChainReservedPrerouting: Unassigned, ChainMeshNAT: NodeUnknown,
}

// CauseOf returns the cause of a drop rule, given its chain and the sets that it looks up. It returns false unless the
// chain is a fixed one that drops packets.
func CauseOf(chain string, sets []string) (cause string, ok bool) {
	switch {
	case chain == "postrouting" && (slices.Contains(sets, ruleset.SetLocalPodCIDRs4) || slices.Contains(sets, ruleset.SetLocalPodCIDRs6)):
		return Untranslated, true
	case chain == "postrouting" && slices.ContainsFunc(sets, isPrefixList):
		// In this chain, only the rules for unknown and deleted Nodes look up a list of prefixes.
		if slices.Contains(sets, ruleset.SetCluster4) || slices.Contains(sets, ruleset.SetCluster6) {
			return NodeUnknown, true
		}
		return NodeDeleted, true
	case chain == chainFromPod && slices.Contains(sets, ruleset.SetUnblocked):
		return InterfaceBlocked, true
	case chain == chainFromPod && slices.Contains(sets, ruleset.SetLinkLocal):
		return LinkLocal, true
	case chain == chainOutputIngress, chain == chainForwardIngress && slices.ContainsFunc(sets, isPrefixList):
		return NodeDeleted, true
	}
	cause, ok = causeOfChain[chain]
	return cause, ok
}

func isPrefixList(set string) bool {
	return strings.HasPrefix(set, ruleset.ListNet4) || strings.HasPrefix(set, ruleset.ListNet6)
}
