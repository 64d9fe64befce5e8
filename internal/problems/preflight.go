package problems

import "github.com/kithnet/kith/internal/agentapi"

// Codes of the problems that kith preflight reports.
const (
	PreflightKubernetesVersion      agentapi.Code = "KubernetesVersion"
	PreflightNodeUnsupported        agentapi.Code = "NodeUnsupported"
	PreflightNodeUnchecked          agentapi.Code = "NodeUnchecked"
	PreflightNodeUnreachable        agentapi.Code = "NodeUnreachable"
	PreflightMountPropagation       agentapi.Code = "MountPropagation"
	PreflightPodCIDRMissing         agentapi.Code = "PodCIDRMissing"
	PreflightPodCIDRRejected        agentapi.Code = "PodCIDRRejected"
	PreflightPodCIDRCoversHost      agentapi.Code = "PodCIDRCoversHost"
	PreflightServiceCIDRReserved    agentapi.Code = "ServiceCIDRReserved"
	PreflightRouteConflict          agentapi.Code = "RouteConflict"
	PreflightKubeProxyMissing       agentapi.Code = "KubeProxyMissing"
	PreflightKernelVersion          agentapi.Code = "KernelVersion"
	PreflightKernelFeatureMissing   agentapi.Code = "KernelFeatureMissing"
	PreflightRuntimeVersion         agentapi.Code = "RuntimeVersion"
	PreflightCNIDirectory           agentapi.Code = "CNIDirectory"
	PreflightOtherCNIConfig         agentapi.Code = "OtherCNIConfig"
	PreflightOtherCNIDaemonSet      agentapi.Code = "OtherCNIDaemonSet"
	PreflightOtherPolicyEngine      agentapi.Code = "OtherPolicyEngine"
	PreflightMigrationRequired      agentapi.Code = "MigrationRequired"
	PreflightOutageRequired         agentapi.Code = "OutageRequired"
	PreflightPodsNotAttached        agentapi.Code = "PodsNotAttached"
	PreflightUnderlayAddress        agentapi.Code = "UnderlayAddress"
	PreflightPortInUse              agentapi.Code = "PortInUse"
	PreflightPortBlocked            agentapi.Code = "PortBlocked"
	PreflightPortsUnchecked         agentapi.Code = "PortsUnchecked"
	PreflightTailscaleConflict      agentapi.Code = "TailscaleConflict"
	PreflightFeaturesWillBeLost     agentapi.Code = "FeaturesWillBeLost"
	PreflightMTU                    agentapi.Code = "MTU"
	PreflightPoliciesWillBeEnforced agentapi.Code = "PoliciesWillBeEnforced"
	PreflightPoliciesWillBeIgnored  agentapi.Code = "PoliciesWillBeIgnored"
	PreflightLargeCluster           agentapi.Code = "LargeCluster"
)

// preflightProblems is the source of the last part in docs/reference/problem-codes.md. The entries have no Remedy,
// because each preflight check writes a remedy that includes the values it found.
var preflightProblems = []Entry{
	{
		Code: PreflightKubernetesVersion, Severity: agentapi.SeverityError,
		Meaning: "The API server is older than 1.30.",
		Advice:  "Upgrade it.",
	},
	{
		Code: PreflightNodeUnsupported, Severity: agentapi.SeverityWarning,
		Meaning: "The node is not Linux on amd64 or arm64.",
		Advice:  "Keep pods that need Kith off it.",
	},
	{
		Code: PreflightNodeUnchecked, Severity: agentapi.SeverityError,
		Meaning: "The node lacks the image, or the pod did not start or report.",
		Advice:  "Import the image, or check the kubelet, `--image` and `--image-pull-secret`.",
	},
	{
		Code: PreflightNodeUnreachable, Severity: agentapi.SeverityError,
		Meaning: "The node's kubelet has stopped posting its status, or does not start a pod within a minute. The other nodes are checked.",
		Advice:  "Start the node, or delete its Node.",
	},
	{
		Code: PreflightMountPropagation, Severity: agentapi.SeverityError,
		Meaning: "The node's root mount is private, so the runtime refuses Kith's pods.",
		Advice:  "Run `mount --make-rshared /` at [every boot](../install/requirements.md#container-runtime).",
	},
	{
		Code: PreflightPodCIDRMissing, Severity: agentapi.SeverityError,
		Meaning: "The Node has no `spec.podCIDR`.",
		Advice:  "Enable `--allocate-node-cidrs`, or [deploy node-ipam-controller](../install/requirements.md#cluster).",
	},
	{
		Code: CodePodCIDRFamilyMissing, Severity: agentapi.SeverityWarning,
		Meaning: "Only some Nodes have a pod CIDR of an IP family.",
		Advice:  "Finish the [conversion to dual stack](../install/dual-stack.md).",
	},
	{
		Code: PreflightPodCIDRRejected, Severity: agentapi.SeverityError,
		Meaning:      "A pod CIDR overlaps another, the Service range or a node address, or lies outside `podCIDRs`.",
		Advice:       "Correct the range, and let the Node register again.",
		AfterInstall: agentapi.CodePodCIDRRefused,
	},
	{
		Code: PreflightPodCIDRCoversHost, Severity: agentapi.SeverityError, SeverityVaries: true,
		Meaning: "A host that is [connected to a node](cluster-changes.md#preflight), such as your machine, has an IP in a pod CIDR, so Kith would lock it out; a warning if the host is idle, or no Node has that part of the pod range yet.",
		Advice:  "Use another pod range. If the host needs no access, disconnect it.",
	},
	{
		Code: agentapi.CodeNodeAddressRefused, Severity: agentapi.SeverityError,
		Meaning: "Two Nodes have the same IP, as with VirtualBox's NAT adapter, or a Node's IP is not routable.",
		Advice:  "Give each kubelet its own `--node-ip`, or delete the Node whose machine is gone.",
	},
	{
		Code: PreflightServiceCIDRReserved, Severity: agentapi.SeverityError, SeverityVaries: true,
		Meaning: "A Service range overlaps the relay addresses, 248.0.0.0/6. Traffic to it is dropped once there is a hub; a warning without sites or hubs.",
		Advice:  "Use another Service range, or no [sites](../install/sites.md).",
	},
	{
		Code: agentapi.CodeReversePathConflict, Severity: agentapi.SeverityError,
		Meaning: "Another firewall's reverse path check would drop pods' connections to nodes, and with `encryptNodes` or sites all traffic between nodes.",
		Advice:  "[Make the check use packet marks](../operations/reverse-path.md).",
	},
	{
		Code: agentapi.CodeFirewallDropsNodeTraffic, Severity: agentapi.SeverityError,
		Meaning: "Another firewall allows connections on the node's network interface, but would drop those of other nodes' pods, which arrive through the tunnel.",
		Advice:  "[Allow traffic to the node](../operations/firewalls.md#allow-traffic-to-the-node), or set `encryptPodsToNodes: false`.",
	},
	{
		Code: agentapi.CodeFirewallRuleBypassed, Severity: agentapi.SeverityWarning,
		Meaning: "The connections of other nodes' pods would miss a drop rule or a port forward for the node's network interface.",
		Advice:  "[Make the rule apply to the tunnel](../operations/firewalls.md#allow-traffic-to-the-node), or set `encryptPodsToNodes: false`.",
	},
	{
		Code: PreflightRouteConflict, Severity: agentapi.SeverityError,
		Meaning: "A route of the main table lies within a pod CIDR.",
		Advice:  "Remove it, or use another pod range.",
	},
	{
		Code: agentapi.CodeLocalNetworkOverlap, Severity: agentapi.SeverityWarning,
		Meaning: "The subnet of a node's interface, such as Docker's `docker0`, overlaps the pod range.",
		Advice:  "Move that network, or use another pod range.",
	},
	{
		Code: PreflightKubeProxyMissing, Severity: agentapi.SeverityError,
		Meaning: "The node has no kube-proxy process, and neither its metrics port nor its health port is open.",
		Advice:  "Deploy kube-proxy.",
	},
	{
		Code: PreflightKernelVersion, Severity: agentapi.SeverityError,
		Meaning: "The kernel is older than 5.10.",
		Advice:  "Upgrade it.",
	},
	{
		Code: PreflightKernelFeatureMissing, Severity: agentapi.SeverityError, SeverityVaries: true,
		Meaning: "nftables features, IPv6, or both WireGuard and TUN are missing; a warning for optional features.",
		Advice:  "Load the modules that the message names.",
	},
	{
		Code: PreflightRuntimeVersion, Severity: agentapi.SeverityError,
		Meaning: "containerd is older than 1.6, or CRI-O older than 1.24.",
		Advice:  "Upgrade it.",
	},
	{
		Code: PreflightCNIDirectory, Severity: agentapi.SeverityError, SeverityVaries: true,
		Meaning: "The runtime's configuration files name other directories; a warning if they cannot be read.",
		Advice:  "Set `cni.binDir` and `cni.confDir`.",
	},
	{
		Code: PreflightOtherCNIConfig, Severity: agentapi.SeverityError, SeverityVaries: true,
		Meaning:      "Another plugin's file sorts before Kith's; a warning if it sorts after.",
		Advice:       "Remove the file.",
		AfterInstall: agentapi.CodeCNIConfigShadowed,
	},
	{
		Code: PreflightOtherCNIDaemonSet, Severity: agentapi.SeverityWarning,
		Meaning: "Kith provides the pod network, but another plugin's DaemonSet exists.",
		Advice:  "Uninstall that plugin, unless it leaves pod networking and policies to Kith.",
	},
	{
		Code: PreflightOtherPolicyEngine, Severity: agentapi.SeverityError, SeverityVaries: true,
		Meaning: "The policy controller of k3s or kube-router is enabled, or has left its rules; a warning if Kith is already installed, or the rules cannot be read.",
		Advice:  "[Disable it and delete its rules](../install/k3s.md#network-policy-controller).",
	},
	{
		Code: PreflightMigrationRequired, Severity: agentapi.SeverityError,
		Meaning: "Another plugin provides the pod network, and routes `spec.podCIDR`.",
		Advice:  "[Migrate live](../install/migration.md#live-migration).",
	},
	{
		Code: PreflightOutageRequired, Severity: agentapi.SeverityError,
		Meaning: "Another plugin provides the pod network, and cannot run beside Kith.",
		Advice:  "[Plan an outage](../install/migration.md#migration-with-a-planned-outage).",
	},
	{
		Code: PreflightPodsNotAttached, Severity: agentapi.SeverityWarning,
		Meaning:      "Pods have IPs from a plugin that is gone.",
		Advice:       "Delete them, so that they are recreated with Kith. `kith install` reports a failure while they exist.",
		AfterInstall: agentapi.CodePodNotAttached,
	},
	{
		Code: PreflightUnderlayAddress, Severity: agentapi.SeverityError,
		Meaning: "No address of the node matches `underlay`.",
		Advice:  "[Select the network](../install/other-installers.md#nodes-with-multiple-networks).",
	},
	{
		Code: PreflightPortInUse, Severity: agentapi.SeverityError, SeverityVaries: true,
		Meaning: "One of [Kith's ports](../install/requirements.md#ports) cannot be bound, usually because another process has it; a warning if it may be an agent that started with an earlier configuration.",
		Advice:  "Stop that process, or change the port.",
	},
	{
		Code: PreflightPortBlocked, Severity: agentapi.SeverityError, SeverityVaries: true,
		Meaning: "A WireGuard or gossip port is unreachable from another node; a warning for a hub if the node reaches another hub.",
		Advice:  "Open it in [firewalls](../operations/firewalls.md) and security groups. If the network is unreachable, add a route.",
	},
	{
		Code: PreflightPortsUnchecked, Severity: agentapi.SeverityWarning,
		Meaning: "Ports could not be [probed](cluster-changes.md#preflight), so a firewall may block them.",
		Advice:  "Check the firewalls for [Kith's ports](../install/requirements.md#ports).",
	},
	{
		Code: PreflightTailscaleConflict, Severity: agentapi.SeverityWarning,
		Meaning: "`encryptNodes` or sites would tunnel a Node's Tailscale IP, and Tailscale would drop that traffic.",
		Advice:  "[Exclude the IP](../install/requirements.md#tailscale-and-other-vpns).",
	},
	{
		Code: PreflightFeaturesWillBeLost, Severity: agentapi.SeverityWarning,
		Meaning: "Cilium provides a feature that Kith lacks, such as its kube-proxy replacement, load balancer IPs, or L2 or BGP announcements.",
		Advice:  "[Replace it](../install/migration.md) before you remove Cilium.",
	},
	{
		Code: PreflightMTU, Severity: agentapi.SeverityError, SeverityVaries: true,
		Meaning: "The node network's MTU is below `underlay.mtu`; a warning if it is below 1360, or if full-size packets are lost between nodes.",
		Advice:  "Correct the network, or set `underlay.mtu`.",
	},
	{
		Code: PreflightPoliciesWillBeEnforced, Severity: agentapi.SeverityWarning,
		Meaning: "There are policies that the current plugin may ignore.",
		Advice:  "Review `kith policy matrix -A`, or use [audit mode](../policy/rollout.md#audit-mode).",
	},
	{
		Code: PreflightPoliciesWillBeIgnored, Severity: agentapi.SeverityWarning,
		Meaning: "There are Cilium, Calico, Antrea or AdminNetworkPolicy objects, which Kith does not enforce.",
		Advice:  "[Convert them](../policy/convert.md).",
	},
	{
		Code: PreflightLargeCluster, Severity: agentapi.SeverityWarning, AfterInstall: agentapi.CodeDirectDigestsRecommended,
		Meaning: "The cluster has more than 50 nodes, and `policy.directDigests` is set to `false`.",
		Advice:  "Remove the key.",
	},
}
