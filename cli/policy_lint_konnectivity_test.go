package cli

import (
	"strings"
	"testing"
)

func TestLintListsAWebhookThatKonnectivityMayNotReach(t *testing.T) {
	webhook := lintObject("admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration", "w", "webhooks: [{clientConfig: {service: {namespace: shop, name: api, port: 80}}}]")
	agents := func(namespace, hostNetwork string) string {
		return lintObject("apps/v1", "DaemonSet", namespace+"/konnectivity-agent",
			"spec: {template: {metadata: {labels: {k8s-app: konnectivity-agent}}, spec: {hostNetwork: "+hostNetwork+", containers: [{name: c}]}}}")
	}
	inPods, onHosts := agents("kube-system", "false"), agents("kube-system", "true")
	fromAPIServer := lintAPIIngress("{from: [{podSelector: {matchLabels: {kith.network/peer: api-server}}}]}")
	fromAgents := lintAPIIngress("{from: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: konnectivity-agent}}}]}")
	for _, tt := range []struct {
		name, input string
		isListed    bool
	}{
		{"no agents", fromAPIServer, false},
		{"agents of a hosted control plane", agents("tenant", "false") + fromAPIServer, false},
		{"rule for the API server", inPods + fromAPIServer, true},
		{"rule for the agents", inPods + fromAgents, false},
		{"denied egress", inPods + lintPolicy("kube-system/dns", "podSelector: {}, policyTypes: [Egress], egress: [{ports: [{port: 53, protocol: UDP}]}]"), true},
		{"host network and a rule for the API server", onHosts + fromAPIServer, true},
		{"host network and a rule for the agents", onHosts + fromAgents, true},
		{"host network and a rule for everyone", onHosts + lintAPIIngress("{ports: [{port: main}]}"), false},
		{"host network and no isolation", onHosts + lintPolicy("edge/closed", "podSelector: {}"), false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			code, stdout, stderr := runKith(t, "policy", "lint", "-o", "json", "-f", lintFile(t, "all.yaml", lintServer()+webhook+tt.input))
			isListed := strings.Contains(stdout, "through kube-system/konnectivity-agent: ValidatingWebhookConfiguration shop/w")
			if code != 0 || isListed != tt.isListed {
				t.Errorf("got exit code %d and\n%s%s\nwant 0, and the webhook listed: %t", code, stdout, stderr, tt.isListed)
			}
			if isCounted := strings.Contains(stdout, "possibleDenials"); isCounted != (tt.isListed && strings.Contains(tt.input, inPods)) {
				t.Errorf("got a possible denial: %t, want one only for listed agents in the pod network\n%s", isCounted, stdout)
			}
		})
	}
}
