package random

import (
	"testing"

	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
)

// TestFlowsDependOnAPIServerAndNetworkPolicyDomains checks that the differential tests exercise these peers. It uses
// the seeds and sizes of the simulator's test, and counts the flows whose decision changes without the peers' IPs.
func TestFlowsDependOnAPIServerAndNetworkPolicyDomains(t *testing.T) {
	var toAPIServer, fromAPIServer, toDomain int
	for seed := range testscale.Seeds(t, 150) {
		r := New(seed + 1)
		c := Cluster(r)
		noAPIServer, noAnswers := c, c
		noAPIServer.APIServer, noAnswers.DNSAnswers = nil, nil
		for range 60 {
			f := Flow(r, c)
			v := policy.Decide(c, f)
			if v.Egress.Policy.Namespace == "" && v.Ingress.Policy.Namespace == "" {
				continue
			}
			switch without := policy.Decide(noAPIServer, f); {
			case v.Egress.Allowed != without.Egress.Allowed:
				toAPIServer++
			case v.Ingress.Allowed != without.Ingress.Allowed:
				fromAPIServer++
			case v.Egress.Policy.Namespace != "" && !policy.Decide(noAnswers, f).Egress.Allowed:
				toDomain++
			}
		}
	}
	t.Logf("flows allowed only as to the API server: %d, from it: %d, to a domain: %d", toAPIServer, fromAPIServer, toDomain)
	if min(toAPIServer, fromAPIServer, toDomain) < 10 {
		t.Error("too few flows depend on one of the peers")
	}
}
