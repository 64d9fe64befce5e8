package cli

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/policy/lint"
)

// lintCasesWithCorrectIdioms returns working policies that are close to a mistake, and some of those mistakes.
func lintCasesWithCorrectIdioms() []lintCase {
	const web, api = "{podSelector: {matchLabels: {app: web}}}", "{podSelector: {matchLabels: {app: api}}}"
	in, out, idle, closed := lintAPIIngress, lintWebEgress, lintApp("web", ""), lintPolicy("closed", "podSelector: {}")
	edge, system := lintNamespacePeer("edge"), lintNamespacePeer("kube-system")
	forPods := func(label string) string {
		return lintPolicy("p", "podSelector: {matchLabels: {"+label+"}}, ingress: [{from: ["+edge+"]}]")
	}
	withLabels := func(object, labels string) string { return strings.Replace(object, "}", ", labels: {"+labels+"}}", 1) }
	queue := lintObject("example.com/v1", "Queue", "q", "spec: {}")
	ingress := lintObject("networking.k8s.io/v1", "Ingress", "i", "spec: {defaultBackend: {service: {name: api, port: {name: http}}}}")
	return []lintCase{
		{"policy for pods that opt in", forPods("acme.cert-manager.io/http01-solver: 'true'"), ""},
		{"policy for a mesh's label", forPods("service.istio.io/canonical-name: api"), ""},
		{"policy for the pods of a Job", forPods("job-name: restore"), ""},
		{"clients that opt in beside a namespace", in("{from: [{podSelector: {matchLabels: {api-client: 'true'}}}, " + edge + "]}"), ""},
		{"a group of namespaces beside a missing neighbor", in("{from: [{namespaceSelector: {matchLabels: {project: a}}}, " + web + "]}"), ""},
		{"namespace label with a common value", withLabels(lintObject("v1", "Namespace", "shop", ""), "istio-injection: enabled") +
			in("{from: [{namespaceSelector: {matchLabels: {monitoring: enabled}}}]}"), ""},
		{"misspelled key of a namespace label", withLabels(lintObject("v1", "Namespace", "edge", ""), "team: routing") +
			in("{from: [{namespaceSelector: {matchLabels: {taem: routing}}}]}"), lint.MisspelledNamespace},

		{"one client, and metrics for everyone", idle + in("{from: ["+web+"]}, {ports: [{port: 9090}]}"), ""},
		{"declared client, and a port for everyone", lintClient("api:80") + in("{from: ["+web+"]}, {ports: [{port: 9090}]}, {from: ["+edge+"], ports: [{port: 8080}]}"), ""},
		{"dash before the second port", idle + in("{from: ["+web+"]}, {ports: [{port: 9090}]}, {from: ["+edge+"], ports: [{port: 8080}]}"), lint.VoidRule},
		{"two destinations, and DNS for everyone", idle + out("{to: ["+api+", "+system+"]}, "+lintAnyDNS), ""},

		{"labels that an operator copies to its pods", withLabels(queue, "app: apis") + lintPolicy("p", "podSelector: {matchLabels: {app: apis}}"), ""},
		{"typo beside a labeled resource", withLabels(queue, "app: api") + lintPolicy("p", "podSelector: {matchLabels: {app: apis}}"), lint.SelectorMatchesNone},
		{"name of a virtual host", lintApp("web", "args: ['server_name api.shop.svc;']") + closed, ""},
		{"link to log out", lintVariable("LOGOUT_URL", "https://sso.shop.net") + out(lintAnyDNS), ""},
		{"link to an application", lintVariable("CHATAPP_URL", "https://chat.shop.net") + out(lintAnyDNS), ""},
		{"DNS over TCP", lintClient("tcp://names:53") + lintBothProtocols("names", 53, "ClusterIP", "{ports: [{port: 53}]}"), ""},
		{"controller with a compound name", ingress + lintApp("ingressnginx", "") + in("{from: [{podSelector: {}}]}"), ""},
	}
}

func TestLintReportsNoVoidRuleIfItCannotCheckConnections(t *testing.T) {
	input := lintServer() + lintClient("api:80") + lintApp("job", "") + lintAPIIngress("{from: [{podSelector: {matchLabels: {app: job}}}]}, {from: [{podSelector: {}}]}")
	found, err := manifest.Read(manifest.Source{Paths: []string{lintFile(t, "all.yaml", input)}, Lint: true, PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}})
	if err != nil {
		t.Fatal(err)
	}
	found.Lint.HasUnreadForeignPolicies = true
	for _, w := range lint.Run(found.Lint).Warnings {
		t.Errorf("got %s, want no warning about a rule that a client needs: %s", w.Code, w.Message)
	}
}
