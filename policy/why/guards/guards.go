// Package guards explains the drops in Kith's nftables table that no policy causes.
//
// Input: the rule that drops a flow, as agentapi.NodeTrace.DroppedBy names it. Output: the rule's cause, which is a
// compile.DropCause, and a sentence and a remedy for that cause.
//
// Out of scope: finding the rule (policy/sim).
package guards

import (
	"strings"

	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// Explanation says why a guard drops a connection, and what the user can do.
type Explanation struct{ Reason, Remedy string }

const runStatus = "run `kith status` to check the node"

var explanations = map[compile.DropCause]Explanation{
	compile.CleartextOut:     {"it would leave the node outside the tunnel", "remove the route or routing rule that overrides Kith's"},
	compile.CleartextIn:      {"a packet from or to a pod IP would arrive outside the tunnel", "if the source is a pod, check that its Node exists; otherwise use a Service or a hostPort"},
	compile.Untranslated:     {"it would leave the cluster with a pod's IP as its source", "remove the rule that exempts it from conntrack"},
	compile.NodeDeleted:      {"the destination is in the pod CIDR of a deleted Node", "use a pod on another node, or restart the deleted Node's kubelet to register it again"},
	compile.NodeUnknown:      {"the destination is in the pod range, but in no known Node's pod CIDR", "if it is not a pod, add a route to its network, or narrow podCIDRs"},
	compile.UnassignedIP:     {"no pod has the destination's IP", "connect to the pod's current IP, or to a Service"},
	compile.Spoofed:          {"a pod may send only from its own IP, and not to the node's loopback", "use the pod's IP, or run the pod with hostNetwork"},
	compile.LinkLocal:        {"link-local IPv6 traffic stays on a pod's interface", "use the pod's IP instead of a link-local one"},
	compile.InterfaceBlocked: {"the pod's interface is closed while the pod starts or ends", "wait for the pod; if it is running, " + runStatus},
	compile.NotLocal:         {"it would arrive through the tunnel, but is not for a local pod", "connect to a pod or a Service"},
	compile.MeshPort:         {"the port is reserved for Kith's traffic between nodes", "use another port"},
	compile.ICMPError:        {"it is an ICMP error that Kith cannot verify", "if large packets are lost, check the MTU between the nodes"},
	compile.FragmentedProbe:  {"it is a path MTU probe that arrived in fragments", "none is needed, because the sender tries a smaller probe"},
	compile.NoConntrackEntry: {"it has no conntrack entry, so policies cannot evaluate it", "connect again, and remove any rule that exempts it from conntrack"},
	compile.RateLimited:      {"the pod exceeds its limit of new connections", "reuse connections, or raise the limit"},
	compile.NoGateway:        {"its EgressGateway has no working gateway", "check the nodes and addresses of that EgressGateway"},
	compile.Unsolicited:      {"it comes from an egress gateway, but is not a reply", "connect through a Service"},
	compile.OtherCause:       {"a rule that belongs to no policy matches it", runStatus + ", because another process may have added that rule"},
}

// Explain returns the explanation of a cause. A cause of a newer agent gets that of compile.OtherCause.
func Explain(cause compile.DropCause) Explanation {
	if e, isKnown := explanations[cause]; isKnown {
		return e
	}
	return explanations[compile.OtherCause]
}

// CauseOf returns the cause of the rule in droppedBy, which has the form "node hook chain: rule". It returns "" if
// droppedBy names no rule, or one in a policy's chain.
func CauseOf(droppedBy string) compile.DropCause {
	words := strings.Fields(droppedBy)
	if len(words) < 3 {
		return ""
	}
	if _, _, isPolicy := ruleset.ParseChainName(words[2]); isPolicy {
		return ""
	}
	comment := compile.DropCause(strings.Trim(words[len(words)-1], `"`))
	if _, isKnown := explanations[comment]; isKnown {
		return comment
	}
	return compile.OtherCause
}
