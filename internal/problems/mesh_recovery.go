package problems

import "github.com/kithnet/kith/agentapi"

var meshRecoveryProblems = []Entry{
	{
		Code: agentapi.CodeLaneStalled, Severity: agentapi.SeverityWarning, SeverityVaries: true,
		Meaning: "One lane delivers no data to or from a node, while the other does. It is an error if traffic cannot move to the other lane.",
		Effect:  "Traffic uses the other lane, and key rotations wait.",
		Remedy: "Check that firewalls allow the lane's UDP port in both directions. If they do, reboot the node that receives no data " +
			"into a kernel with the fix for CVE-2026-52945.",
		Advice: "See [stalled lanes](../concepts/encryption.md#stalled-lanes).",
	},
	{
		Code: agentapi.CodePresharedKeyMissing, Severity: agentapi.SeverityWarning, ProtectionOnly: true,
		Meaning: "Traffic to a node has had no preshared key for 30 seconds, because the negotiation has not finished.",
		Effect:  "The traffic is encrypted, but has no post-quantum protection.",
		Remedy:  "Check that both agents run, can write to their disks, and reach each other's gossip port.",
		Advice:  "See [preshared keys](../concepts/encryption.md#post-quantum-preshared-keys).",
	},
}
