package cli

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

// TestPolicyConvertExitCodeReflectsStatus checks that the exit code is 0 only for exact conversions and for wider ones
// that the user allowed, and that incomplete output requires --partial.
func TestPolicyConvertExitCodeReflectsStatus(t *testing.T) {
	api := labObject("cilium.io/v2 CiliumNetworkPolicy", "api", "endpointSelector: {}, egress: [{toEntities: [kube-apiserver]}]")
	wildcard := labObject("cilium.io/v2 CiliumNetworkPolicy", "cdn", "endpointSelector: {}, egress: [{toFQDNs: [{matchPattern: '*.example.org'}]}]")
	ingress := labObject("cilium.io/v2 CiliumNetworkPolicy", "web", "endpointSelector: {}, ingress: [{fromEntities: [ingress]}]")
	tiered := labObject("projectcalico.org/v3 NetworkPolicy", "tiered", "tier: security")
	for _, tt := range []struct {
		input, flags   string
		code           int
		printsPolicies bool
		wantStderr     string
	}{
		{api, "--api-server 192.0.2.1,192.0.2.2", 0, true, "standard input:2: CiliumNetworkPolicy lab/api: exact"},
		{api, "", 0, true, "total: 1 exact"},
		{ingress, "", 1, true, "narrower\n  standard input:2: spec.ingress[0].fromEntities[0]: needs --ingress-pods"},
		{ingress, "--ingress-pods edge/app.kubernetes.io/name=proxy", 0, true, "lab/web: exact"},
		{ingress, "--ingress-pods app=proxy", 2, false, "is not NAMESPACE or NAMESPACE/SELECTOR"},
		{wildcard, "--allow-wider layer7", 1, true, "--allow-wider=wildcards"},
		{wildcard, "--allow-wider layer7,wildcards", 0, true, "lab/cdn: wider"},
		{wildcard + ingress, "--allow-wider all", 1, true, "total: 1 wider, 1 narrower"},
		{wildcard, "--allow-wider yes", 2, false, `"yes" is not one of wildcards`},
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

func TestPolicyConvertReportsWiderInJSON(t *testing.T) {
	input := labObject("cilium.io/v2 CiliumNetworkPolicy", "cdn", "endpointSelector: {}, egress: [{toFQDNs: [{matchPattern: '*.example.org'}]}]")
	var stdout, stderr strings.Builder
	c := console{name: "kith", in: strings.NewReader(input), out: &stdout, err: &stderr}
	code := c.run(t.Context(), strings.Fields("policy convert -f - -o json --allow-wider wildcards"))
	var got struct {
		Status   string
		Policies []struct {
			Status   string
			Findings []struct{ Field, Status string }
		}
		Objects []struct{ Kind string }
	}
	if err := json.Unmarshal([]byte(stdout.String()), &got); err != nil || code != 0 {
		t.Fatalf("exit %d, %v\n%s%s", code, err, &stderr, &stdout)
	}
	const want = "{wider [{wider [{spec.egress[0].toFQDNs[0].matchPattern wider}]}] [{NetworkPolicy}]}"
	if fmt.Sprint(got) != want {
		t.Errorf("got %v, want %s", got, want)
	}
}
