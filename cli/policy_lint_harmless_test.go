package cli

import (
	"strings"
	"testing"

	"github.com/kithnet/kith/policy/lint"
)

func TestLintReplacesNothingThatOtherPodsMayNeed(t *testing.T) {
	const api, team = "{podSelector: {matchLabels: {app: api}}}", "{namespaceSelector: {matchLabels: {team: pay}}}"
	web, chart := lintApp("web", ""), lintObject("helm.toolkit.fluxcd.io/v2", "HelmRelease", "blog", "spec: {chart: {}}")
	out := func(peers, port string) string {
		return web + lintWebEgress(lintAnyDNS+"{to: ["+peers+"], ports: [{port: "+port+"}]}")
	}
	namespaceWith := func(key string) string {
		return lintObject("v1", "Namespace", "prod", "") + lintAPIIngress("{from: [{namespaceSelector: {matchLabels: {"+key+": prod}}}]}")
	}
	for _, tt := range []struct{ name, input, wantOp string }{
		{"port of the only server", out(api, "80"), lint.Replace},
		{"port that another server may not declare", lintApp("static", "") + out(api+", {podSelector: {matchLabels: {app: static}}}", "80"), lint.Add},
		{"port for namespaces outside the input", out(api+", "+team, "80"), lint.Add},
		{"port for the pods of a chart", chart + lintAPIIngress("{from: ["+team+"], ports: [{port: 80}]}"), lint.Add},
		{"port of a rule without peers", lintAPIIngress("{ports: [{port: 80}]}"), ""},
		{"port name of the only server", out(api, "http"), lint.Replace},
		{"port name for namespaces outside the input", out(api+", "+team, "http"), ""},
		{"label with a namespace's name", namespaceWith("name"), lint.Replace},
		{"label for a group of namespaces", namespaceWith("environment"), ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			found := lintFindings(t, lintServer()+tt.input)
			if len(found) != 1 {
				t.Fatalf("got %d findings, want 1", len(found))
			}
			op := ""
			for _, e := range found[0].Edits {
				op += e.Op
			}
			if op != tt.wantOp || op == "" && found[0].Advice == "" {
				t.Errorf("got the operation %q and the advice %q, want the operation %q", op, found[0].Advice, tt.wantOp)
			}
		})
	}
}

func TestLintSaysThatACorrectedSelectorIsolatesAWorkload(t *testing.T) {
	input := lintServer() + lintClient("api:80") + lintPolicy("p", "podSelector: {matchLabels: {app: apis}}")
	if found := lintFindings(t, input); len(found) != 1 || !strings.Contains(found[0].Advice, "lose") {
		t.Errorf("got %v, want one finding with advice about the traffic that is lost", found)
	}
}

func TestLintAcceptsRulesThatOtherClientsOrServersNeed(t *testing.T) {
	const web, api = "{podSelector: {matchLabels: {app: web}}}", "{podSelector: {matchLabels: {app: api}}}"
	nodePort := lintObject("v1", "Service", "public", "spec: {type: NodePort, selector: {app: api}, ports: [{port: 8080}]}") + lintApp("web", "")
	workers := lintAPIIngress("{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: jobs}}, podSelector: {matchLabels: {part-of: shop, app: worker}}}]}")
	for name, input := range map[string]string{
		"block for the clients of a NodePort": nodePort + lintAPIIngress("{from: ["+web+"]}, {from: [{ipBlock: {cidr: 0.0.0.0/0}}]}"),
		"port for the clients of a NodePort":  nodePort + lintAPIIngress("{from: ["+web+"]}, {ports: [{port: 8080}]}"),
		"everything for a NodePort":           nodePort + lintPolicy("closed", "podSelector: {}") + lintPolicy("open", "podSelector: {}, ingress: [{}]"),
		"outside URL that may be a link":      lintVariable("STRIPE_BASE_URL", "https://api.stripe.com") + lintWebEgress(lintAnyDNS+"{to: ["+api+"]}, {}"),
		"own labels on the pods of a chart": strings.Replace(workers, "}", ", labels: {part-of: shop}}", 1) +
			strings.Replace(lintApp("worker", ""), "shop", "jobs", 1) + lintObject("helm.toolkit.fluxcd.io/v2", "HelmRelease", "jobs/shop", "spec: {chart: {}}"),
	} {
		t.Run(name, func(t *testing.T) {
			for _, f := range lintFindings(t, lintServer()+input) {
				t.Errorf("got %s: %s", f.Code, f.Message)
			}
		})
	}
}
