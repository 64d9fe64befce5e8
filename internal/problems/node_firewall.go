package problems

import (
	"time"

	"github.com/kithnet/kith/internal/agentapi"
)

var nodeFirewallProblems = []Entry{
	{
		Code: agentapi.CodeNodeFirewallInvalid, Severity: agentapi.SeverityWarning, ErrorIf: agentapi.CauseFailsOpen,
		ProtectionOnly: true, Scope: ClusterScope,
		Meaning: "A [NodeFirewall](node-firewall.md#invalid-objects) has an invalid field. `FailsOpen` means that it voids the restriction of the management ports in an enforced object.",
		Effect:  "An invalid rule allows nothing. An invalid management section leaves the management ports as they were last confirmed, or open to all.",
		Remedy:  "Correct the field.",
	},
	{
		Code: agentapi.CodeNodeFirewallUnused, Severity: agentapi.SeverityWarning, Scope: ClusterScope,
		Meaning: "A NodeFirewall selects no node.",
		Effect:  "It protects nothing.",
		Remedy:  "Correct spec.nodeSelector, or label the nodes.",
	},
	{
		Code: agentapi.CodeNodeFirewallNotEnforced, Severity: agentapi.SeverityError,
		Meaning: "A node lacks the current rules of the NodeFirewalls that select it.",
		Effect:  "The node has its earlier rules, or is open.",
		Remedy:  "Unless an object was just changed, upgrade the node's agent, read its log, and check that it reaches the API server.",
	},
	{
		Code: agentapi.CodeNodeFirewallsUnreadable, Severity: agentapi.SeverityError, ProtectionOnly: true, Scope: ClusterScope,
		Meaning: "The agent may not list NodeFirewalls.",
		Effect:  "The node keeps the firewall that it has, ignores changes, and reopens its management ports.",
		Remedy:  "Apply the manifest or chart of this version, whose ClusterRole allows it.",
	},
	{
		Code: agentapi.CodeNodeAddressUnproved, Severity: agentapi.SeverityError, WarningIf: agentapi.CauseLimitedEffect,
		Retention: 2 * time.Minute,
		Meaning:   "The node firewall denies a [secondary address](node-firewall.md#secondary-addresses) of another node, because that node has not proved it. `LimitedEffect` means that the node has more addresses than it can publish.",
		Effect:    "Connections fail if that node or its pods send them from this address.",
		Remedy:    "Let this node ping the address, and check that the other node's agent runs. Or allow the address in a NodeFirewall.",
	},
	{
		Code: agentapi.CodeManagementUnconfirmed, Severity: agentapi.SeverityError, ProtectionOnly: true, Scope: ClusterScope,
		Meaning: "A [restriction of the management ports](node-firewall.md#confirmation) is new or has changed, and is not confirmed.",
		Effect:  "Addresses that were removed from a confirmed list stay admitted. Without a confirmed list, SSH and the API server are open to all.",
		Remedy:  "Apply the object with kith policy apply.",
	},
	{
		Code: agentapi.CodeManagementReopened, Severity: agentapi.SeverityError, ProtectionOnly: true,
		Meaning: "A node has [lifted the restriction](node-firewall.md#when-the-ports-reopen) of some or all management ports, to prevent a lock-out.",
		Effect:  "Any host can connect to these ports. All other rules still apply.",
		Remedy:  "Restore the connection to the API server. For a missing node, start it, delete its Node, or add its site's address to management.from.",
	},
	{
		Code: agentapi.CodeBootUnitInactive, Severity: agentapi.SeverityWarning, ErrorIf: agentapi.CauseFailsOpen, ProtectionOnly: true,
		Meaning: "The node had saved rules for [boot protection](../operations/boot-protection.md), but some or all of them did not protect its last boot. `FailsOpen` applies if it saves a NodeFirewall or a guard for node IPs.",
		Effect:  "After a reboot, the node is open until its agent reaches the API server.",
		Remedy:  "Install nft 0.9.8 or later, and read journalctl -b -u kith-boot-rules on the node. The problem ends with the next protected boot.",
	},
	{
		Code: agentapi.CodeBootRulesOutdated, Severity: agentapi.SeverityError, ProtectionOnly: true,
		Meaning: "The agent cannot save or remove the rules of [boot protection](../operations/boot-protection.md).",
		Effect:  "The node's next boot loads earlier rules, or none.",
		Remedy:  "Check that /var/lib/kith-install on the node is writable and has free space, and that the agent's pod mounts it.",
	},
}
