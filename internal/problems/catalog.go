package problems

import (
	"time"

	"github.com/kithnet/kith/internal/agentapi"
)

// Codes of the problems that the CLI derives from the agents' reports, or from their absence.
const (
	CodeAgentUnavailable    agentapi.Code = "AgentUnavailable"
	CodeAgentNotReady       agentapi.Code = "AgentNotReady"
	CodeNodeNetworkNotReady agentapi.Code = "NodeNetworkNotReady"
	CodeConfigMapMissing    agentapi.Code = "ConfigMapMissing"
	CodeNodeUnreachable     agentapi.Code = "NodeUnreachable"
	CodeCNIPluginNotCalled  agentapi.Code = "CNIPluginNotCalled"
	CodeTunnelUnconfirmed   agentapi.Code = "TunnelUnconfirmed"
	CodeSiteMismatch        agentapi.Code = "SiteMismatch"
	CodeRulesNotApplied     agentapi.Code = "RulesNotApplied"
	CodeTunnelMissing       agentapi.Code = "TunnelMissing"
	CodeGossipMemberDown    agentapi.Code = "GossipMemberDown"
	CodeKeyRotationWaiting  agentapi.Code = "KeyRotationWaiting"
	CodeProblemsOmitted     agentapi.Code = "ProblemsOmitted"
	CodeNodeBehind          agentapi.Code = "NodeBehind" // an agent also reports it, for an outdated configuration

	CodePodCIDRFamilyMissing agentapi.Code = "PodCIDRFamilyMissing" // the preflight also reports it
)

// catalog lists the problems of a running installation, in the order of docs/reference/problem-codes.md.
var catalog = []docSection{
	{"Agents", agentProblems},
	{"Pods and CNI", podProblems},
	{"Tunnels and routes", tunnelProblems},
	{"Node traffic and sites", nodeTrafficProblems},
	{"Gossip and keys", gossipProblems},
	{"Policies and flows", policyProblems},
	{"Egress gateways", egressProblems},
	{"Node firewall", nodeFirewallProblems},
}

var agentProblems = []Entry{
	{
		Code: CodeAgentUnavailable, Severity: agentapi.SeverityError,
		Meaning: "The CLI cannot query the agent through exec or [its Lease](status.md#when-exec-does-not-reach-a-node).",
		Effect:  "The state of the node is unknown. If its agent is down, pods cannot start there.",
		Remedy:  "Check the node and its agent pod, and that you have permission to create pods/exec, or to get and patch Leases.",
		Advice:  "See [RBAC](rbac.md).",
	},
	{
		Code: CodeAgentNotReady, Severity: agentapi.SeverityError,
		Meaning: "The agent has not loaded policies or joined the mesh.",
		Effect:  "New pods may be unable to start on the node.",
		Remedy:  "If this persists, check the agent's log.",
	},
	{
		Code: agentapi.CodeAPIServerUnreachable, Severity: agentapi.SeverityError,
		Grace:   20 * time.Second, // allows for a restart of the API server
		Meaning: "The agent's connections to the API server fail.",
		Effect:  "New pods cannot start on the node, and policy changes do not reach it. If kube-proxy's rules are missing, all Services fail there.",
		Remedy:  "If the API server is up, check kube-proxy on this node. Restart it after nft flush ruleset.",
		Advice:  "If the node has no route to the address, add one for the Service range, or a default route.",
	},
	{
		Code: CodeNodeUnreachable, Severity: agentapi.SeverityError,
		Meaning: "The node's kubelet has stopped posting its status.",
		Effect:  "Pods cannot start or stop on the node.",
		Remedy:  "Check the machine, its kubelet and its connection to the API server. If it is gone for good, delete its Node.",
	},
	{
		Code: CodeConfigMapMissing, Severity: agentapi.SeverityError,
		Meaning: "The ConfigMap with the agents' configuration has been deleted.",
		Effect:  "No agent can start, so a node that reboots or joins has no pod network.",
		Remedy:  "Apply it again with the tool that you installed with, such as kith install --config FILE.",
		Advice:  "A node with a running agent has a copy in the kubelet's directory, as `pods/*/volumes/kubernetes.io~configmap/config/kith.yaml`.",
	},
	{
		Code: CodeNodeNetworkNotReady, Severity: agentapi.SeverityError, UnknownIf: agentapi.CauseUnconfirmed,
		Meaning: "The agent is ready, but the kubelet reports that the container runtime cannot use the CNI plugin. It is `Unconfirmed` during the agent's first 30 seconds.",
		Effect:  "New pods cannot start on the node.",
		Remedy:  "Check that the container runtime uses cni.binDir and cni.confDir. If it does, restart Kith's pod there to reinstall the CNI plugin.",
	},
	{
		Code: CodeCNIPluginNotCalled, Severity: agentapi.SeverityError, UnknownIf: agentapi.CauseUnconfirmed,
		Meaning: "A waiting pod's Events show that the container runtime cannot find Kith's plugin, or fails in another one. It is `Unconfirmed` if the Event is older than the agent.",
		Effect:  "New pods cannot start on the node.",
		Remedy: "If a chained plugin fails, repair it, or remove it from 05-kith.conflist. " +
			"Otherwise, set cni.binDir and cni.confDir to the container runtime's directories. If they are, restart Kith's pod there to reinstall the CNI plugin.",
	},
	{
		Code: agentapi.CodeKernelFeatureMissing, Severity: agentapi.SeverityWarning,
		Meaning: "An optional kernel feature is unavailable.",
		Remedy:  "Load the module on the host, or use a kernel that has it, and restart the agent.",
		Advice:  "See [the kernel options](../install/requirements.md#minimum-kernel-version).",
	},
	{
		Code: agentapi.CodeAdmissionPolicyIneffective, Severity: agentapi.SeverityWarning, ErrorIf: agentapi.CauseFailsOpen,
		ProtectionOnly: true, ErrorAfter: 15 * time.Minute, Scope: ClusterScope,
		Meaning: "An [admission policy](../concepts/node-trust.md#admission-policies) is missing or weakened. The agents allow time for an upgrade that changes the policies. `kith status` fails at once if a policy that confines nodes is missing.",
		Advice:  "Reapply the manifest or chart.",
	},
	{
		Code: agentapi.CodeNodeWriteRefused, Severity: agentapi.SeverityWarning, ErrorAfter: 20 * time.Second,
		Meaning: "The API server refuses the agent's annotations on its own Node.",
		Effect:  "Other nodes keep its old addresses, egress IPs and policy state, so failovers and conditions can be wrong.",
		Remedy:  "If a webhook changes Nodes, exempt the service account of Kith's agents from it, because they may change only their own annotations. Otherwise reapply the manifest or chart.",
	},
	{
		Code: CodeProblemsOmitted, Severity: agentapi.SeverityWarning,
		Meaning: "More nodes have problems than [a summary](status.md#large-clusters) lists.",
		Effect:  "This list is incomplete.",
		Remedy:  "Run kith status --node NODE for one node's full report, or kith status --matrix for all.",
	},
	{
		Code: CodeNodeBehind, Severity: agentapi.SeverityError, WarningIf: agentapi.CauseRollout, UnknownIf: agentapi.CauseCheckFailed,
		Meaning: "A node has not applied [what the API server holds](status.md#comparison-with-the-api-server). `CheckFailed` means that the CLI could not read those objects, and `Rollout` that a setting is being rolled out.",
		Effect:  "The node enforces outdated rules.",
		Remedy:  "The agent lists the objects again by itself. If this lasts, read its log, and check the load of the node and of the API server.",
	},
	{
		Code: agentapi.CodeInputStale, Severity: agentapi.SeverityError, WarningIf: agentapi.CauseLimitedEffect,
		Meaning: "The agent cannot [confirm that its objects are current](../concepts/networking.md#following-the-api-server). `LimitedEffect` means that lists still work, or that no rule is compiled from those objects.",
		Effect:  "The node keeps its last rules and ignores changes.",
		Remedy:  "Check the API server, and any proxy between it and the node. The node needs a route to the Service CIDR, such as a default route. If a request is forbidden, apply Kith's manifest or chart again. If it is unauthorized, delete the agent's pod to get a new token.",
	},
	{
		Code: agentapi.CodeCRDMissing, Severity: agentapi.SeverityError, WarningIf: agentapi.CauseLimitedEffect, Scope: ClusterScope,
		Meaning: "The CRD of ClusterNetworkPolicies, EgressGateways or NodeFirewalls is missing, or serves no supported version. `LimitedEffect` applies to the optional ClusterNetworkPolicy CRD if the agent has never seen it.",
		Effect:  "No object of this kind can be applied. Deleting a CRD also deletes its objects, and their protection.",
		Remedy:  "Run kith install, or apply Kith's manifest or chart again. Then apply your objects of this kind again.",
	},
	{
		Code: agentapi.CodeStateDamaged, Severity: agentapi.SeverityWarning,
		Retention: 24 * time.Hour, // deleting the file needs access to the node
		Meaning:   "The agent replaced a [damaged state file](state-files.md) within the last day.",
		Effect:    "Anything that the agent could not rebuild is reported as a separate error.",
		Remedy:    "Check the node's disk, and then delete the damaged file.",
	},
}

var podProblems = []Entry{
	{
		Code: agentapi.CodePodNotAttached, Severity: agentapi.SeverityError, UnknownIf: agentapi.CauseUnconfirmed, Grace: 10 * time.Second,
		Meaning: "Another CNI plugin, or an installation that has been cleaned up, started the pod. It is `Unconfirmed` during the agent's first 10 seconds.",
		Effect:  "It cannot reach other pods, and network policies do not apply to it.",
		Remedy:  "Delete the pod so that it is recreated, or drain the node.",
	},
	{
		Code: agentapi.CodePodOutsideCIDR, Severity: agentapi.SeverityError,
		Meaning: "The pod's IP is outside its node's current pod CIDRs.",
		Effect:  "Other nodes cannot reach it, even if it is Ready.",
		Remedy:  "Delete the pod so that it is recreated, or drain the node.",
	},
	{
		Code: agentapi.CodePodStartFailing, Severity: agentapi.SeverityError, Grace: 20 * time.Second,
		Meaning: "A pod's CNI ADD fails or hangs.",
		Effect:  "The pod stays in ContainerCreating.",
		Remedy:  "Correct the cause; the kubelet retries by itself. The agent's log has each attempt.",
		Advice:  "A [static pod](limits.md#static-pods) needs its mirror pod.",
	},
	{
		Code: agentapi.CodeStateNotWritable, Severity: agentapi.SeverityError,
		Meaning: "The agent cannot write its IP allocations.",
		Effect:  "New pods cannot start on this node. Running pods keep their network, and can be deleted.",
		Advice:  "Free space on [the disk](limits.md#full-disk) of `stateDir`.",
	},
	{
		Code: agentapi.CodePodNetworkDamaged, Severity: agentapi.SeverityError,
		Grace:   10 * time.Second, // a pod may be reconfiguring its interface
		Meaning: "A pod interface was deleted or set down, a repair failed, or a [static pod](limits.md#static-pods) lost its mirror pod.",
		Effect:  "The pod may have no network.",
		Remedy:  "Delete the pod so that it is recreated.",
		Advice:  "For a static pod, allow its mirror pod instead.",
	},
	{
		Code: agentapi.CodePodInterfaceConfigured, Severity: agentapi.SeverityWarning,
		Meaning: "dhcpcd, ConnMan or a similar program has given the host side of a pod's interface an IPv4 link-local address.",
		Effect:  "Its routes can cut the node and its pods off from 169.254.0.0/16, where clouds serve DNS and metadata, or replace the default route.",
		Remedy: "Make the program ignore the interfaces kith*, and restart it. For dhcpcd, put `denyinterfaces kith*` at the start of /etc/dhcpcd.conf. " +
			"Then delete the addresses with `ip -4 address flush label 'kith-*'`.",
	},
	{
		Code: agentapi.CodePodNetworkContended, Severity: agentapi.SeverityWarning,
		Meaning: "Another process keeps changing an interface or sysctl.",
		Effect:  "Pod traffic is interrupted until each repair.",
		Remedy:  "See the agent's log for the change, and exclude the kith* interfaces from other network managers (systemd-networkd: ManageForeignRoutes=no; NetworkManager: unmanaged-devices; sysctl files).",
	},
	{
		Code: agentapi.CodeNoFreeAddress, Severity: agentapi.SeverityError,
		Meaning: "The pod CIDR is exhausted.",
		Effect:  "New pods cannot start on this node.",
		Remedy:  "Lower the kubelet's maxPods, or give nodes larger pod CIDRs.",
	},
	{
		Code: agentapi.CodeCNIConfigShadowed, Severity: agentapi.SeverityError,
		Meaning: "Another CNI configuration file sorts before Kith's.",
		Effect:  "The container runtime uses it instead, so new pods fail to start or start without Kith.",
		Remedy:  "Uninstall the other CNI plugin and remove the file from the node.",
	},
	{
		Code: agentapi.CodeCNIConfigNotWritten, Severity: agentapi.SeverityError,
		Meaning: "The agent cannot read or write its conflist.",
		Effect:  "New pods may fail to start.",
		Remedy:  "Check the file and cni.confDir. If the directory was deleted, restart Kith's pod on this node.",
	},
	{
		Code: agentapi.CodeHostPortReserved, Severity: agentapi.SeverityWarning,
		Meaning: "A pod's hostPort is one of Kith's ports, or a Service uses such a port on a node's IP and gets no traffic there.",
		Effect:  "Kith refuses to set up a new sandbox for this pod.",
		Advice:  "Change either port.",
	},
	{
		Code: agentapi.CodeServiceRulesDeleted, Severity: agentapi.SeverityWarning, ErrorAfter: 20 * time.Second,
		Meaning: "kube-proxy's rules have [disappeared](../operations/drift.md#the-nftables-table), as after `nft flush ruleset` or `iptables -t nat -F`.",
		Effect:  "Services, NodePorts and cluster DNS fail on the node.",
		Remedy:  "Restart kube-proxy on the node. Make the firewall's file, such as /etc/nftables.conf, flush only its own tables.",
	},
	{
		Code: agentapi.CodeHostPortsNotRestored, Severity: agentapi.SeverityWarning,
		Meaning: "The agent could not check or restore hostPort rules.",
		Effect:  "Host ports on this node may not work.",
		Remedy:  "Delete the pods that have a hostPort so that they are recreated.",
	},
	{
		Code: agentapi.CodeFirewallDropsPodTraffic, Severity: agentapi.SeverityError, WarningIf: agentapi.CauseLimitedEffect, UnknownIf: agentapi.CauseCheckFailed,
		Meaning: "Another firewall, or the sysctl of an uplink, drops forwarded pod traffic. `LimitedEffect` applies unless it drops traffic within the cluster by default.",
		Advice:  "[Allow forwarding](../operations/firewalls.md#allow-forwarding).",
	},
	{
		Code: agentapi.CodeFirewallDropsNodeTraffic, Severity: agentapi.SeverityError, WarningIf: agentapi.CauseLimitedEffect,
		Meaning: "Another firewall drops the node's own traffic with its pods or through the tunnel. `LimitedEffect` means that it spares the agents' messages, encrypted node traffic, the kubelet's probes, the API server and IPVS Services.",
		Advice:  "[Allow traffic to the node](../operations/firewalls.md#allow-traffic-to-the-node).",
	},
	{
		Code: agentapi.CodePodTrafficDiverted, Severity: agentapi.SeverityError, WarningIf: agentapi.CauseLimitedEffect,
		Meaning: "Another firewall exempts the pods' connections from conntrack, or passes them to a transparent proxy. `LimitedEffect` applies to a port forward that breaks some of them, and to a [NAT rule that Kith cannot judge](status.md#diverted-traffic).",
		Advice:  "[Correct the rule](../operations/firewalls.md#rules-that-divert-pod-traffic).",
	},
	{
		Code: agentapi.CodeFirewallRuleBypassed, Severity: agentapi.SeverityWarning,
		Meaning: "With `honorForwardRules: false`, Kith accepts pod traffic before a drop rule of iptables' FORWARD chain. Or [encrypted node traffic](../operations/firewalls.md#allow-traffic-to-the-node) misses a drop rule or a port forward.",
		Effect:  "The rule does not apply to pods.",
		Remedy:  "Remove honorForwardRules: false from the configuration to apply it. If it is not meant for pods, add ! -i kith+ ! -o kith+ to it.",
	},
}

var policyProblems = []Entry{
	{
		Code: CodeRulesNotApplied, Severity: agentapi.SeverityError,
		Meaning: "The last nftables update failed.",
		Effect:  "Policy changes and new pods wait until an update succeeds.",
		Remedy:  "Check the agent's log and the kernel log.",
	},
	{
		Code: agentapi.CodePolicyRefused, Severity: agentapi.SeverityWarning, ErrorIf: agentapi.CauseFailsOpen,
		ProtectionOnly: true, Scope: ObjectScope,
		Meaning: "A policy is invalid or too large, and fails closed. `FailsOpen` applies to a ClusterNetworkPolicy outside audit mode, whose previous version may still apply instead.",
		Advice:  "Correct the reported field, or split the policy.",
	},
	{
		Code: agentapi.CodePolicyModeInvalid, Severity: agentapi.SeverityWarning, Scope: ClusterScope,
		Meaning: "A Namespace has an invalid `kith.network/mode`.",
		Effect:  "The namespace's policies are enforced.",
		Remedy:  "Use audit or enforce, or remove the annotation.",
	},
	{
		Code: agentapi.CodePolicyOrderUnconfirmed, Severity: agentapi.SeverityWarning, Grace: 5 * time.Second, ErrorAfter: 50 * time.Second,
		Meaning: "Label changes are waiting for the [check for earlier policies](network-policy.md#ordering-of-label-and-policy-changes).",
		Effect:  "On this node, relabeled pods have only the access that both their old and their new labels allow, and new pods are not yet allowed as peers.",
		Remedy:  "Check the API server's health, this node's connection to it, and the agent's permissions.",
	},
	{
		Code: agentapi.CodeDirectDigestsRecommended, Severity: agentapi.SeverityWarning,
		Meaning: "The cluster has more than 50 nodes, and [`policy.directDigests`](../design/status-conditions.md) is set to `false`.",
		Effect:  "Each ClusterNetworkPolicy change updates every Node, and every agent receives all of these updates.",
		Remedy:  "Run kith config unset policy.directDigests, or remove the key from the Helm values.",
	},
	{
		Code: agentapi.CodePolicyTableModified, Severity: agentapi.SeverityWarning, Retention: time.Hour,
		Meaning: "Another process changed `inet kith` in the last hour.",
		Effect:  "Policies may not have been enforced until the agent repaired the table.",
		Remedy:  "Find out which program or user modifies nftables on this node.",
	},
	{
		Code: agentapi.CodeKernelDisagrees, Severity: agentapi.SeverityError, WarningIf: agentapi.CauseRepaired,
		ProtectionOnly: true, Scope: ObjectScope, Retention: time.Hour,
		Meaning: "The [self-check](../operations/drift.md#policy-self-check) found a wrong verdict. `Repaired` means that the fault has ended.",
		Advice:  "Unless the table was modified, report a bug.",
	},
	{
		Code: agentapi.CodePodIPUntrusted, Severity: agentapi.SeverityWarning, Scope: ClusterScope,
		Meaning: "A pod's status lists an IP outside its node's pod CIDRs.",
		Effect:  "Policies do not attribute those IPs to the pod.",
		Remedy:  "Recreate the pod if it predates Kith or its node's pod CIDR. Otherwise, check who writes its status.",
	},
	{
		Code: agentapi.CodeAPIServerEndpointsUnknown, Severity: agentapi.SeverityWarning,
		ProtectionOnly: true, ErrorAfter: rolloutStepTime, Scope: ClusterScope,
		Meaning: "The agent cannot get or watch the EndpointSlice default/kubernetes (or the Endpoints object, if there is no such slice), or has never seen an endpoint in it.",
		Effect:  "The policy peer kith.network/peer=api-server matches the last known endpoints, if any.",
		Remedy:  "Apply the manifest or chart of this version, whose Role in namespace default allows both, and check that the slice has endpoints.",
	},
	{
		Code: agentapi.CodeDNSServerUntrusted, Severity: agentapi.SeverityWarning,
		Meaning: "A pod uses a DNS server whose responses the agent ignores.",
		Effect:  "FQDN policies do not allow the IPs that this server returns.",
		Remedy:  "If pods should use this server, add it to policy.nameServers.",
	},
	{
		Code: agentapi.CodeDNSRateExceeded, Severity: agentapi.SeverityWarning,
		Meaning: "A pod exceeds the [DNS inspection rate](limits.md#dns-inspection).",
		Effect:  "FQDN policies may not allow all IPs that the pod resolves.",
		Remedy:  "Reduce the pod's DNS query rate, for example by caching responses.",
	},
	{
		Code: agentapi.CodeConntrackPodLimited, Severity: agentapi.SeverityWarning,
		Meaning: "A pod holds more than its share of the entries of a nearly full conntrack table, and is rate-limited.",
		Remedy:  "If the pod needs them, raise net.netfilter.nf_conntrack_max on the node.",
	},
	{
		Code: agentapi.CodeConntrackNearlyFull, Severity: agentapi.SeverityWarning,
		Meaning: "The conntrack table is nearly full, and no single pod is responsible. It may fill up.",
		Effect:  "When the table is full, the kernel drops new connections.",
		Remedy:  "Before that happens, raise net.netfilter.nf_conntrack_max on the node.",
	},
	{
		Code: agentapi.CodeFlowRecordingFailed, Severity: agentapi.SeverityWarning,
		Meaning: "The agent receives no NFLOG or conntrack events.",
		Remedy:  "The agent keeps retrying. If this persists, check the node's kernel modules and other users of NFLOG.",
	},
	{
		Code: agentapi.CodeFlowExportStalled, Severity: agentapi.SeverityWarning, Grace: time.Minute,
		Meaning: "The container that exports flow records is missing, or accepts none.",
		Effect:  "Log collectors receive no flow records of this node.",
		Remedy:  "Check the container named flows in the agent's pod, and the disk that holds the node's container logs.",
	},
	{
		Code: agentapi.CodeHistoryWriteFailed, Severity: agentapi.SeverityWarning,
		Meaning: "The agent cannot write a namespace's TrafficHistory object.",
		Effect:  "The history lacks this node's new connections, and gets a gap if this lasts.",
		Remedy: "After a timeout or a failed connection, check the API server; the agent retries by itself. " +
			"If the error is Unauthorized, delete the agent's pod to replace its token. " +
			"If the CRD or a permission is missing, apply Kith's manifest or chart again. " +
			"Remove a quota or webhook that the message names, and upgrade the agent if the object has a newer format.",
	},
	{
		Code: agentapi.CodeAuditIgnored, Severity: agentapi.SeverityWarning, Scope: ObjectScope,
		Meaning: "A NetworkPolicy or Namespace asks for audit mode or an enforcement period, but [`policy.tenantAudit`](../policy/safeguards.md#keep-tenants-from-switching-enforcement-off) is false.",
		Effect:  "The policies are always enforced.",
		Remedy:  "Remove the annotation. Delete a policy that should not be enforced.",
	},
}
