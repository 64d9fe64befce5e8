package agentapi

// Problems of policy enforcement, flow recording and conntrack.
const (
	// CodeKernelDisagrees means that the kernel's verdict on a connection differed from the policies within the last
	// hour.
	CodeKernelDisagrees Code = "KernelDisagrees"
	// CodePolicyTableModified means that another process changed the table inet kith within the last hour.
	CodePolicyTableModified Code = "PolicyTableModified"
	// CodePodIPUntrusted means that a pod's status lists an IP outside its node's pod CIDRs.
	CodePodIPUntrusted Code = "PodIPUntrusted"
	// CodePolicyOrderUnconfirmed means that label changes are waiting, because the agent cannot confirm that it has all
	// earlier policies.
	CodePolicyOrderUnconfirmed Code = "PolicyOrderUnconfirmed"
	// CodeDirectDigestsRecommended means that a large cluster reports policy digests in Node annotations.
	CodeDirectDigestsRecommended Code = "DirectDigestsRecommended"
	// CodePolicyModeInvalid means that a Namespace's policy mode is neither audit nor enforce.
	CodePolicyModeInvalid Code = "PolicyModeInvalid"
	// CodeConntrackPodLimited means that a pod exceeds its share of a nearly full conntrack table.
	CodeConntrackPodLimited Code = "ConntrackPodLimited"
	// CodeConntrackNearlyFull means that the conntrack table is nearly full and no single pod is responsible.
	CodeConntrackNearlyFull Code = "ConntrackNearlyFull"
	// CodeKernelFeatureMissing means that the agent runs without an optional kernel feature.
	CodeKernelFeatureMissing Code = "KernelFeatureMissing"
	// CodeAPIServerEndpointsUnknown means that the agent cannot follow the EndpointSlice default/kubernetes.
	CodeAPIServerEndpointsUnknown Code = "APIServerEndpointsUnknown"
	// CodeDNSServerUntrusted means that a pod with an FQDN policy uses a DNS server whose responses the agent ignores.
	CodeDNSServerUntrusted Code = "DNSServerUntrusted"
	// CodeDNSRateExceeded means that a pod receives DNS responses faster than the agent inspects them.
	CodeDNSRateExceeded Code = "DNSRateExceeded"
	// CodeFlowRecordingFailed means that the agent does not receive NFLOG or conntrack events.
	CodeFlowRecordingFailed Code = "FlowRecordingFailed"
	// CodeFlowExportStalled means that flows.export is set, but the records are not being written.
	CodeFlowExportStalled Code = "FlowExportStalled"
	// CodeHistoryWriteFailed means that the agent cannot write the traffic history of a namespace.
	CodeHistoryWriteFailed Code = "HistoryWriteFailed"
	// CodeAuditIgnored means that policy.tenantAudit is false, and that a NetworkPolicy or a Namespace asks for audit
	// mode or an enforcement period.
	CodeAuditIgnored Code = "AuditIgnored"
)

// ProblemTexts formats each problem with Problem.String.
func ProblemTexts(problems []Problem) []string {
	var texts []string
	for _, p := range problems {
		texts = append(texts, p.String())
	}
	return texts
}
