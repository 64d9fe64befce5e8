package cli

import (
	"strings"
	"testing"
)

func TestLintChecksUDPRoutesFiltersAndConversionWebhooks(t *testing.T) {
	route := func(kind, rule string) string {
		return lintObject("gateway.networking.k8s.io/v1", kind, "r", "spec: {parentRefs: [{name: public, namespace: edge}], rules: [{"+rule+"}]}")
	}
	crd := func(versions string) string {
		return lintObject("apiextensions.k8s.io/v1", "CustomResourceDefinition", "things.example.test", "spec: {versions: ["+versions+"], "+
			"conversion: {strategy: Webhook, webhook: {clientConfig: {service: {namespace: shop, name: api, port: 80}}}}}")
	}
	const api, toBoth = "backendRef: {name: api, port: 80}", "backendRefs: [{name: both, port: 53}]"
	const mirror, auth = "filters: [{requestMirror: {" + api + "}}]", "filters: [{externalAuth: {" + api + "}}]"
	both := lintObject("v1", "Service", "both", "spec: {selector: {app: api}, ports: [{name: tcp, port: 53}, {name: udp, port: 53, protocol: UDP}]}")
	closed, onlyTCP, onlyUDP := lintAPIIngress(""), lintAPIIngress("{ports: [{port: 53}]}"), lintAPIIngress("{ports: [{port: 53, protocol: UDP}]}")
	for _, tt := range []struct{ name, input, want string }{
		{"UDPRoute with a rule for TCP", route("UDPRoute", toBoth) + onlyTCP, "RouteDenied 53/UDP"},
		{"UDPRoute with a rule for UDP", route("UDPRoute", toBoth) + onlyUDP, ""},
		{"TCPRoute with a rule for UDP", route("TCPRoute", toBoth) + onlyUDP, "RouteDenied 53/TCP"},
		{"mirror of a rule", route("HTTPRoute", mirror) + closed, "RouteDenied 8080/TCP"},
		{"mirror of a GRPCRoute's backend", route("GRPCRoute", "backendRefs: [{name: other, port: 80, "+mirror+"}]") + closed, "RouteDenied 8080/TCP"},
		{"authorization of a rule", route("HTTPRoute", auth) + closed, "RouteDenied 8080/TCP"},
		{"authorization of a backend", route("HTTPRoute", "backendRefs: [{name: other, port: 80, "+auth+"}]") + closed, "RouteDenied 8080/TCP"},
		{"filter of a backend without weight", route("HTTPRoute", "backendRefs: [{name: other, port: 80, weight: 0, "+auth+"}]") + closed, ""},
		{"mirror of no request", route("HTTPRoute", "filters: [{requestMirror: {percent: 0, "+api+"}}]") + closed, ""},
		{"conversion webhook", crd("{name: v1}, {name: v2}") + closed, "WebhookDenied 8080/TCP"},
		{"conversion webhook of one version", crd("{name: v1}") + closed, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			input := lintServer() + both + tt.input
			found := lintFindings(t, input)
			code, port, isWanted := strings.Cut(tt.want, " ")
			if !isWanted && len(found) == 0 {
				return
			}
			if len(found) != 1 || string(found[0].Code) != code || !strings.Contains(found[0].Message, port) {
				t.Fatalf("got the findings %v, want %q", found, tt.want)
			}
			checkLintEdits(t, input, found[0])
		})
	}
}

func TestLintChecksAConversionWebhookInARepository(t *testing.T) {
	const crd = `{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: things.example.test}, spec: {versions: [{name: v1}, {name: v2}],
  conversion: {strategy: Webhook, webhook: {clientConfig: {service: {namespace: shop, name: api, port: 80}}}}}}`
	// The copy of the application makes lint split the directory.
	app := lintServer() + lintAPIIngress("")
	code, output := lintTree(t, map[string]string{"repo/a/crd.yaml": crd, "repo/a/app.yaml": app, "repo/b/app.yaml": strings.ReplaceAll(app, "8080", "8081")})
	if want := "WebhookDenied: CustomResourceDefinition things.example.test"; code != 1 || !strings.Contains(output, want) {
		t.Errorf("got exit code %d and\n%s\nwant 1 and %q", code, output, want)
	}
}
