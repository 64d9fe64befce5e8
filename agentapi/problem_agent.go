package agentapi

// Problems of a node's pods, of its CNI configuration, and of the agent itself.
const (
	// CodePodNotAttached is a running pod whose network another CNI plugin set up.
	CodePodNotAttached Code = "PodNotAttached"
	// CodePodOutsideCIDR is a pod whose IP is no longer in its node's pod CIDRs.
	CodePodOutsideCIDR Code = "PodOutsideCIDR"
	// CodePodNetworkDamaged is a deleted pod interface, or an interface or forwarding setting that the agent failed to
	// repair.
	CodePodNetworkDamaged Code = "PodNetworkDamaged"
	// CodePodNetworkContended is an interface or forwarding setting that another process keeps changing.
	CodePodNetworkContended Code = "PodNetworkContended"
	// CodeNoFreeAddress is an exhausted pod CIDR.
	CodeNoFreeAddress Code = "NoFreeAddress"
	// CodePodStartFailing is a pod whose CNI ADD keeps failing or does not finish.
	CodePodStartFailing Code = "PodStartFailing"
	// CodeStateNotWritable is a failure to write the IPAM journal, usually because the disk is full.
	CodeStateNotWritable Code = "StateNotWritable"
	// CodePodCIDRCoversLocalServer is a gateway or DNS server of the node that has appeared inside a pod CIDR in use.
	CodePodCIDRCoversLocalServer Code = "PodCIDRCoversLocalServer"
	// CodeHostPortReserved is a pod with a hostPort that Kith uses.
	CodeHostPortReserved Code = "HostPortReserved"
	// CodeHostPortsNotRestored is a failure to check or restore the NAT rules of host ports.
	CodeHostPortsNotRestored Code = "HostPortsNotRestored"
	// CodeCNIConfigShadowed is a CNI configuration file that the container runtime uses instead of Kith's.
	CodeCNIConfigShadowed Code = "CNIConfigShadowed"
	// CodeCNIConfigNotWritten is a failure to read or write Kith's CNI configuration.
	CodeCNIConfigNotWritten Code = "CNIConfigNotWritten"
	// CodeFirewallDropsPodTraffic is a chain or rule of another firewall that drops pod traffic.
	CodeFirewallDropsPodTraffic Code = "FirewallDropsPodTraffic"
	// CodePolicyRefused is a policy that is invalid or exceeds a limit.
	CodePolicyRefused Code = "PolicyRefused"
)
