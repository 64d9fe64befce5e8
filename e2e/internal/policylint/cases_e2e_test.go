//go:build e2e

package policylint

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// denialCase is a set of policies that wrongly denies one connection. Its objects are in the namespace shop.
type denialCase struct {
	code, variant string
	declarations  string // the objects that declare the connection, if the policies do not
	policies      string
	probe         probe
	// advised is a policy that follows the advice, if the input does not show the peer. Lint then gives no edit.
	advised string
	// hiddenFromTenant means that the evidence is in an object which the role view in shop cannot read.
	hiddenFromTenant bool
}

func (m denialCase) name() string { return m.code + " " + m.variant }

// Parts of a policy's rules.
const (
	fromWeb  = "from: [{podSelector: {matchLabels: {app: web}}}]"
	toAPI    = "to: [{podSelector: {matchLabels: {app: api}}}]"
	allowDNS = "{ports: [{port: 53, protocol: UDP}]}"
)

func networkPolicy(name, spec string) string {
	return fmt.Sprintf("---\napiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: %s, namespace: shop}\nspec: {%s}\n", name, spec)
}

func apiIngress(rules string) string {
	return networkPolicy("api", "podSelector: {matchLabels: {app: api}}, policyTypes: [Ingress], ingress: ["+rules+"]")
}

func webEgress(rules string) string {
	return networkPolicy("web", "podSelector: {matchLabels: {app: web}}, policyTypes: [Egress], egress: ["+rules+"]")
}

func webConfig(address string) string {
	return fmt.Sprintf("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: web, namespace: shop}\ndata: {API_URL: 'http://%s'}\n", address)
}

const ingress = `
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: api, namespace: shop}
spec: {defaultBackend: {service: {name: api, port: {number: 80}}}}
`

const loadBalancer = `
apiVersion: v1
kind: Service
metadata: {name: public, namespace: shop}
spec: {type: LoadBalancer, selector: {app: api}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}
`

const metricsService = `
apiVersion: v1
kind: Service
metadata: {name: metrics, namespace: shop}
spec: {clusterIP: None, selector: {app: api}, ports: [{name: metrics, port: 8080}]}
`

const roleBinding = `
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: web, namespace: shop}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: web, namespace: shop}]
`

// webhook validates ResourceQuotas, which only callWebhook creates.
const webhook = `
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: api}
webhooks:
- name: api.example.test
  clientConfig: {service: {namespace: shop, name: api, port: 80}}
  rules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [resourcequotas]}]
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 2
`

func denialCases(ips addresses) []denialCase {
	webToAPI, edgeToAPI := dialFromPod("shop", "web", "api", "80"), dialFromPod("edge", "client", "api.shop", "80")
	webToAPIServer := dialFromPod("shop", "web", ips.kubernetesService, "443")
	onlyWeb, onlyDNS := apiIngress("{"+fromWeb+"}"), webEgress(allowDNS)
	toIP := func(ip string) string { return webEgress(allowDNS + ", {to: [{ipBlock: {cidr: " + ip + "/32}}]}") }
	admit := func(peer string) string {
		return networkPolicy("advised", "podSelector: {matchLabels: {app: api}}, ingress: [{from: ["+peer+"], ports: [{port: 8080}]}]")
	}
	const apiServer = "{podSelector: {matchLabels: {kith.network/peer: api-server}}}"
	admitEdge := admit("{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: edge}}}")
	toAPIServer := networkPolicy("advised", "podSelector: {matchLabels: {app: web}}, policyTypes: [Egress], egress: [{to: ["+apiServer+"]}]")
	return []denialCase{
		{code: "AddressDenied", variant: "at both ends", probe: webToAPI,
			declarations: webConfig("api"), policies: onlyDNS + apiIngress("")},
		{code: "AddressDenied", variant: "by an outdated port", probe: webToAPI,
			declarations: webConfig("api"), policies: apiIngress("{" + fromWeb + ", ports: [{port: 3000}]}")},
		{code: "AddressDenied", variant: "to an external host", probe: dialFromPod("shop", "web", ips.external, externalPort),
			declarations: webConfig(ips.external + ":" + externalPort), policies: onlyDNS},
		{code: "OneSidedRule", variant: "without egress", probe: webToAPI, policies: onlyWeb + onlyDNS},
		{code: "OneSidedRule", variant: "without ingress", probe: webToAPI,
			policies: webEgress(allowDNS+", {"+toAPI+"}") + apiIngress("")},
		{code: "ServicePortInRule", variant: "for egress", probe: webToAPI,
			policies: webEgress(allowDNS + ", {" + toAPI + ", ports: [{port: 80}]}")},
		{code: "UnknownPortName", variant: "of a Service", probe: webToAPI,
			policies: apiIngress("{" + fromWeb + ", ports: [{port: www}]}")},
		{code: "UndeclaredPort", variant: "of another workload", probe: webToAPI,
			policies: apiIngress("{" + fromWeb + ", ports: [{port: 5432}]}")},
		{code: "RouteDenied", variant: "for an Ingress", probe: edgeToAPI, declarations: ingress, policies: onlyWeb, advised: admitEdge},
		{code: "RouteDenied", variant: "for a load balancer", probe: dialFromOutside(ips.worker, "30080"),
			declarations: loadBalancer, policies: onlyWeb, advised: admit("{ipBlock: {cidr: " + ips.external + "/32}}")},
		{code: "ScrapeDenied", variant: "for a Service", probe: dialFromPod("edge", "client", "metrics.shop", "8080"),
			declarations: metricsService, policies: onlyWeb, advised: admitEdge},
		{code: "WebhookDenied", variant: "for validation", probe: callWebhook(), hiddenFromTenant: true,
			declarations: webhook, policies: onlyWeb, advised: admit(apiServer)},
		{code: "APIServerDenied", variant: "with a RoleBinding", probe: webToAPIServer, hiddenFromTenant: true,
			declarations: roleBinding, policies: onlyDNS},
		{code: "ServiceIPInRule", variant: "of pods", probe: webToAPI, policies: toIP(ips.apiService)},
		{code: "ServiceIPInRule", variant: "of the API server", probe: webToAPIServer, policies: toIP(ips.kubernetesService),
			advised: toAPIServer}, // a tenant may not read the endpoints
		{code: "DNSDenied", variant: "for a client of pods", probe: resolveAndDialAPI(), policies: webEgress("{" + toAPI + "}")},
		{code: "SelectorMatchesNothing", variant: "among pods", probe: webToAPI,
			policies: apiIngress("{from: [{podSelector: {matchLabels: {app: wbe}}}]}")},
		{code: "SelectorMatchesNothing", variant: "among namespaces", probe: edgeToAPI, hiddenFromTenant: true,
			policies: apiIngress("{from: [{namespaceSelector: {matchLabels: {name: edge}}}]}")},
		{code: "PolicyTypeMissing", variant: "for an isolated pod", probe: webToAPI,
			policies: onlyDNS + networkPolicy("to-api", "podSelector: {matchLabels: {app: web}}, policyTypes: [Ingress], egress: [{"+toAPI+"}]")},
	}
}

// TestEveryCodeThatPredictsADenialHasACase reads the codes from their generated page, because this module cannot import
// package lint.
func TestEveryCodeThatPredictsADenialHasACase(t *testing.T) {
	// A finding with one of these codes has neither a connection nor an edit.
	got := []string{"DependsOnReceivingNode", "LabelWithoutValue", "MisspelledNamespace", "MisspelledPeerKey", "PriorityConflict", "UnlistedPolicy"}
	for _, o := range exposureCases() {
		got = append(got, o.code)
	}
	for _, m := range denialCases(addresses{}) {
		got = append(got, m.code)
	}
	page, err := os.ReadFile(fixture.RepoPath(t, "docs/reference/lint-codes.md"))
	fixture.Must(t, err)
	var want []string
	for _, heading := range regexp.MustCompile(`(?m)^## (\w+)$`).FindAllStringSubmatch(string(page), -1) {
		want = append(want, heading[1])
	}
	slices.Sort(got)
	slices.Sort(want)
	if diff := cmp.Diff(want, slices.Compact(got)); diff != "" {
		t.Errorf("codes that have a case in allMistakes or allOpenings, or are exempt (-want +got):\n%s", diff)
	}
}
