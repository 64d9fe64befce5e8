package main

// apiOutageMutants returns faults that make an API server outage interrupt traffic, or delay the recovery from it.
func apiOutageMutants() []mutant {
	return []mutant{
		{
			name: "watches back off for a minute", file: "internal/kube/apiwatch/pace.go",
			right: "scale*maxRetryDelay", wrong: "time.Minute",
			pkg: "./internal/kube/apiwatch", test: "TestSourceKeepsObjectsDuringOutageAndResumesSoon",
		},
		{
			name: "a pod IP announcement expires during an API outage", file: "policy/enforce/announcing_gate.go",
			right: "for _, at := range c.WithoutStatusIP() {", wrong: "for _, at := range c.WithoutStatusIP()[:0] {",
			pkg: "./policy/enforce", test: "TestAnnouncementIsRenewedUntilStatusHasIPs", wantOutput: "without IPs in the status",
		},
	}
}
