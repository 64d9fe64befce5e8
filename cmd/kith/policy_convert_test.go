package main

import (
	"strings"
	"testing"
)

// TestPolicyConvertSucceedsOnlyIfExact checks that the exit code is 0 only for exact conversions, and that incomplete
// output requires --partial.
func TestPolicyConvertSucceedsOnlyIfExact(t *testing.T) {
	api := labObject("cilium.io/v2 CiliumNetworkPolicy", "api", "endpointSelector: {}, egress: [{toEntities: [kube-apiserver]}]")
	tiered := labObject("projectcalico.org/v3 NetworkPolicy", "tiered", "tier: security")
	for _, tt := range []struct {
		input, flags   string
		code           int
		printsPolicies bool
		wantStderr     string
	}{
		{api, "--api-server 192.0.2.1,192.0.2.2", 0, true, "standard input:2: CiliumNetworkPolicy lab/api: exact"},
		{api, "", 1, true, "narrower\n  standard input:2: spec.egress[0].toEntities[0]: needs --api-server"},
		{api + tiered, "", 1, false, "lab/tiered: not convertible"},
		{api + tiered, "--partial", 1, true, "may allow more traffic"},
		{api, "--node-cidr nodes", 2, false, `"nodes" is not a CIDR`},
		{"", "", 2, false, "contains no Cilium"},
	} {
		var stdout, stderr strings.Builder
		c := console{name: "kith", in: strings.NewReader(tt.input), out: &stdout, err: &stderr}
		code := c.run(t.Context(), strings.Fields("policy convert -f - "+tt.flags))
		if code != tt.code || strings.Contains(stdout.String(), "kind: NetworkPolicy") != tt.printsPolicies || !strings.Contains(stderr.String(), tt.wantStderr) {
			t.Errorf("%+v: exit %d\n%s%s", tt, code, &stderr, &stdout)
		}
	}
}
