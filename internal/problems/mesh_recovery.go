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
}
