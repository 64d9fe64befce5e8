//go:build e2e

package e2e

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"text/template"

	"sigs.k8s.io/network-policy-api/conformance"
	"sigs.k8s.io/network-policy-api/conformance/tests"
)

// auditCase is the name and the policies of a test case from an upstream suite.
type auditCase struct{ name, policies string }

// netpolCases returns the policies of the first 20 specs of Kubernetes' test/e2e/network/netpol/network_policy.go,
// named by the end of the spec's name. Upstream's namespace x becomes audited-x. If a spec updates its policy, the
// final version is used.
func netpolCases() (all []auditCase) {
	const (
		x    = "{matchExpressions: [{key: kubernetes.io/metadata.name, operator: NotIn, values: [audited-x]}]}"
		y    = "{matchLabels: {kubernetes.io/metadata.name: audited-y}}"
		a, b = "{matchLabels: {pod: a}}", "{matchLabels: {pod: b}}"
		toA  = "podSelector: " + a + ", ingress: "
		orC  = "{matchExpressions: [{key: pod, operator: In, values: [b, c]}]}"
	)
	for _, c := range []struct {
		name  string
		specs []string
	}{
		{"support a 'default-deny-ingress' policy", []string{"podSelector: {}, policyTypes: [Ingress]"}},
		{"support a 'default-deny-all' policy", []string{"podSelector: {}, policyTypes: [Ingress, Egress]"}},
		{"allow traffic from pods within server namespace based on PodSelector", []string{toA + "[{from: [{podSelector: " + b + "}]}]"}},
		{"allow ingress traffic for a target", []string{
			"podSelector: {}, policyTypes: [Ingress]", toA + "[{from: [{podSelector: {}, namespaceSelector: {}}]}]"}},
		{"allow ingress traffic from pods in all namespaces", []string{toA + "[{from: [{namespaceSelector: {}}]}]"}},
		{"allow traffic only from a different namespace, based on NamespaceSelector", []string{toA + "[{from: [{namespaceSelector: " + y + "}]}]"}},
		{"based on PodSelector with MatchExpressions", []string{
			toA + "[{from: [{podSelector: {matchExpressions: [{key: pod, operator: In, values: [b]}]}}]}]"}},
		{"based on NamespaceSelector with MatchExpressions", []string{
			toA + "[{from: [{namespaceSelector: {matchExpressions: [{key: kubernetes.io/metadata.name, operator: In, values: [audited-y]}]}}]}]"}},
		{"based on PodSelector or NamespaceSelector", []string{toA + "[{from: [{namespaceSelector: " + x + "}, {podSelector: " + b + "}]}]"}},
		{"based on PodSelector and NamespaceSelector", []string{toA + "[{from: [{namespaceSelector: " + x + ", podSelector: " + b + "}]}]"}},
		{"based on Multiple PodSelectors and NamespaceSelectors", []string{toA + "[{from: [{namespaceSelector: " + x + ", podSelector: " + orC + "}]}]"}},
		{"based on any PodSelectors", []string{toA + "[{from: [{podSelector: " + b + "}, {podSelector: {matchLabels: {pod: c}}}]}]"}},
		{"allow traffic only from a pod in a different namespace based on PodSelector and NamespaceSelector", []string{
			toA + "[{from: [{namespaceSelector: " + y + ", podSelector: " + a + "}]}]"}},
		{"based on Ports", []string{toA + "[{from: [{namespaceSelector: " + y + "}], ports: [{port: 81, protocol: TCP}]}]"}},
		{"multiple, stacked policies with overlapping podSelectors", []string{
			toA + "[{from: [{namespaceSelector: " + y + "}], ports: [{port: 81, protocol: TCP}]}]",
			toA + "[{from: [{namespaceSelector: " + y + "}], ports: [{port: 80, protocol: TCP}]}]"}},
		{"support allow-all policy", []string{"podSelector: {}, ingress: [{}]"}},
		{"allow ingress access on one named port", []string{"podSelector: {}, ingress: [{ports: [{port: serve-81-tcp}]}]"}},
		{"allow ingress access from namespace on one named port", []string{
			toA + "[{from: [{namespaceSelector: " + y + "}], ports: [{port: serve-80-tcp, protocol: TCP}]}]"}},
		{"allow egress access on one named port", []string{"podSelector: {}, policyTypes: [Egress], egress: [{ports: [{port: serve-80-tcp}]}]"}},
		{"enforce updated policy", []string{"podSelector: {}, policyTypes: [Ingress], ingress: []"}},
	} {
		one := auditCase{name: c.name}
		for i, spec := range c.specs {
			one.policies += fmt.Sprintf("---\napiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata:\n  name: n%d\n  namespace: audited-x\nspec: {%s}\n", i, spec)
		}
		all = append(all, one)
	}
	return all
}

// cnpCases returns the policies of the first 20 cases of the ClusterNetworkPolicy conformance suite. Labels and
// namespaces are renamed, so that the policies do not select the pods of the real suite, which runs concurrently. Cases
// that share a manifest are merged.
func cnpCases(t *testing.T) (all []auditCase) {
	t.Helper()
	indexOfManifest := map[string]int{}
	for _, c := range tests.ConformanceTests[:20] {
		if len(c.Manifests) != 1 {
			t.Fatalf("%s: got the manifests %v, want one", c.ShortName, c.Manifests)
		}
		manifest := c.Manifests[0]
		if i, known := indexOfManifest[manifest]; known {
			all[i].name += ", " + c.ShortName
			continue
		}
		indexOfManifest[manifest] = len(all)
		all = append(all, auditCase{c.ShortName, renderCNPManifest(t, manifest)})
	}
	return all
}

// renderCNPManifest renders the manifest template of a conformance case, with renamed labels and namespaces.
func renderCNPManifest(t *testing.T, file string) string {
	t.Helper()
	text, err := template.ParseFS(conformance.Manifests, file)
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	if err := text.Execute(&out, map[string][]int{"HostNetworkPorts": {34345, 34346, 34347, 34348, 34349, 34350, 34351, 34352}}); err != nil {
		t.Fatal(err)
	}
	return strings.NewReplacer("network-policy-conformance-", "audited-", "conformance-", "audited-").Replace(out.String())
}

// splitYAMLDocuments splits a multi-document manifest into its objects.
func splitYAMLDocuments(text string) []string {
	all := regexp.MustCompile(`(?m)^---$`).Split(text, -1)
	return slices.DeleteFunc(all, func(s string) bool { return !strings.Contains(s, "kind:") })
}
