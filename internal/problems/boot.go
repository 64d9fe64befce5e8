package problems

import "github.com/kithnet/kith/agentapi"

var bootProblems = []Entry{
	{
		Code: agentapi.CodeBootUnitInactive, Severity: agentapi.SeverityError, ProtectionOnly: true,
		Meaning: "[Boot protection](../operations/boot-protection.md) is on, but the node's unit is missing, has failed, or its rules were flushed.",
		Effect:  "After a reboot, the node is open until its agent reaches the API server.",
		Remedy:  "On the node, install nft and kith-boot.service, and run: systemctl enable kith-boot && systemctl restart kith-boot",
	},
	{
		Code: agentapi.CodeBootRulesOutdated, Severity: agentapi.SeverityError, ProtectionOnly: true,
		Meaning: "The agent cannot save or remove the rules of [boot protection](../operations/boot-protection.md).",
		Effect:  "The node's next boot loads earlier rules, or none.",
		Remedy:  "Check that /var/lib/kith-install on the node is writable and has free space, and that the agent's pod mounts it.",
	},
}
