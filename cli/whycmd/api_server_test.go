package whycmd

import (
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"
)

func TestNamespaceAdminTracesAPIServerWithPlaceholderEndpoints(t *testing.T) {
	const allow = "egress: [{to: [{podSelector: {matchLabels: {kith.network/peer: api-server}}}]}]"
	for _, tt := range []struct{ rules, from, to, sign, want, suggested string }{
		{allow, "deploy/web", "api-server", "?", "egress rule 0 of shop/egress allows it", ""},
		{allow, "deploy/web", "kith.network/peer=api-server:443", "?", "Encrypted: unknown", ""},
		{allow, "deploy/web", "kubernetes.default:443", "?", "the API server (placeholder IP 192.0.0.11)", ""},
		{allow, "deploy/web", "203.0.113.7:6443", "?", "the egress rules depend on the API server's IP or port", ""},
		{allow, "deploy/web", "203.0.113.7:53/UDP", "✗", "no rule allows it", "203.0.113.7/32"},
		{"egress: [{to: [{ipBlock: {cidr: 172.18.0.0/16}}]}]", "deploy/web", "default/svc/kubernetes", "?", "depend on the API server's IP", ""},
		{"egress: []", "deploy/web", "default/svc/kubernetes:443", "✗", "no rule allows it", "kith.network/peer: api-server"},
		{"egress: []", "api-server", "api-0:8080", "✗", "isolated for ingress", "kith.network/peer: api-server"},
	} {
		server, np := &objectServer{allowedNamespace: "shop"}, unstructured.Unstructured{}
		client := server.client(t)
		text := "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {namespace: shop, name: egress}, spec: {policyTypes: [Egress], " + tt.rules + "}}"
		if err := yaml.Unmarshal([]byte(text), &np); err != nil {
			t.Fatal(err)
		}
		server.Items = append(server.Items, np)
		q, err := Parse(tt.from, tt.to, "shop")
		if err != nil {
			t.Fatal(err)
		}
		r, err := Run(t.Context(), client, q)
		got := formatResult(r.Result, err)
		if !strings.HasPrefix(got, tt.sign) || !strings.Contains(got, tt.want) || strings.Contains(got, "invalid") {
			t.Errorf("%s → %s: want %s and %q:\n%s", tt.from, tt.to, tt.sign, tt.want, got)
		}
		if tt.suggested == "" {
			continue
		}
		err = r.Suggest(t.Context())
		if text := r.YAML; !strings.Contains(text, tt.suggested) {
			t.Errorf("%s → %s: want a suggestion with %q, got %v and:\n%s", tt.from, tt.to, tt.suggested, err, text)
		}
	}
}
