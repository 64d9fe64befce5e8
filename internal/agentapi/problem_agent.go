package agentapi

// Problems of a node's pods, of its CNI configuration, and of the agent itself.
const (
	// CodePodNotAttached means that another CNI plugin set up the network of a running pod.
	CodePodNotAttached Code = "PodNotAttached"
	// CodePodOutsideCIDR means that a pod's IP is no longer in its node's pod CIDRs.
	CodePodOutsideCIDR Code = "PodOutsideCIDR"
	// CodePodNetworkDamaged means that a pod's interface was deleted, or that the agent failed to repair an interface
	// or forwarding setting.
	CodePodNetworkDamaged Code = "PodNetworkDamaged"
	// CodePodNetworkContended means that another process keeps changing an interface or forwarding setting.
	CodePodNetworkContended Code = "PodNetworkContended"
	// CodePodInterfaceConfigured means that other software, such as a DHCP client, has given the host side of a pod's
	// interface an IPv4 link-local address.
	CodePodInterfaceConfigured Code = "PodInterfaceConfigured"
	// CodeNoFreeAddress means that a pod CIDR has no free IP left.
	CodeNoFreeAddress Code = "NoFreeAddress"
	// CodePodStartFailing means that a pod's CNI ADD keeps failing or does not finish.
	CodePodStartFailing Code = "PodStartFailing"
	// CodeStateNotWritable means that the agent cannot write the IPAM journal, usually because the disk is full.
	CodeStateNotWritable Code = "StateNotWritable"
	// CodePodCIDRCoversLocalServer means that a gateway or DNS server of the node has appeared inside a pod CIDR that
	// is in use.
	CodePodCIDRCoversLocalServer Code = "PodCIDRCoversLocalServer"
	// CodeLocalNetworkOverlap means that the subnet of one of the node's interfaces overlaps a pod CIDR.
	CodeLocalNetworkOverlap Code = "LocalNetworkOverlap"
	// CodeHostPortReserved means that a pod or a Service requests a port of the node that Kith itself uses.
	CodeHostPortReserved Code = "HostPortReserved"
	// CodeServiceRulesDeleted means that kube-proxy's rules have disappeared from the node.
	CodeServiceRulesDeleted Code = "ServiceRulesDeleted"
	// CodeHostPortsNotRestored means that the agent cannot check or restore the NAT rules of host ports.
	CodeHostPortsNotRestored Code = "HostPortsNotRestored"
	// CodeCNIConfigShadowed means that the container runtime uses another CNI configuration file instead of Kith's.
	CodeCNIConfigShadowed Code = "CNIConfigShadowed"
	// CodeCNIConfigNotWritten means that the agent cannot read or write Kith's CNI configuration.
	CodeCNIConfigNotWritten Code = "CNIConfigNotWritten"
	// CodeFirewallDropsPodTraffic means that a chain or rule of another firewall drops pod traffic.
	CodeFirewallDropsPodTraffic Code = "FirewallDropsPodTraffic"
	// CodeReversePathConflict means that another firewall's strict reverse path check does not see Kith's packet mark.
	CodeReversePathConflict Code = "ReversePathConflict"
	// CodeAPIServerUnreachable means that the agent's connections to the API server keep failing.
	CodeAPIServerUnreachable Code = "APIServerUnreachable"
	// CodePolicyRefused means that a policy is invalid or exceeds a limit.
	CodePolicyRefused Code = "PolicyRefused"
	// CodeStateDamaged means that the agent has replaced a damaged state file.
	CodeStateDamaged Code = "StateDamaged"
)
