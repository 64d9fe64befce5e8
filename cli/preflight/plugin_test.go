package preflight

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/kithnet/kith/internal/nodetask"
)

func routeVia(prefix, device string) nodetask.Route {
	return nodetask.Route{To: netip.MustParsePrefix(prefix), Interface: device}
}

func TestOtherPluginsAndPolicyEnginesAreDetected(t *testing.T) {
	installKith := func(s *clusterFacts) {
		for _, n := range s.nodes {
			n.hasAgent, n.facts.KithConfig = true, true
		}
	}
	useK3s := func(n *node, args string) { n.info.KubeletVersion, n.k3sArgs = "v1.31.2+k3s1", args }
	router := []PluginDaemonSet{{kubeRouter, "kube-system", "kube-router"}}
	for _, tt := range []struct {
		name, want, detail string
		change             func(s *clusterFacts, n *node)
	}{
		{"k3s after a cleanup", "warning PodsNotAttached", "", func(_ *clusterFacts, n *node) {
			useK3s(n, `["agent"]`)
			n.pods = []string{"default/web"}
			n.facts.Routes = append(n.facts.Routes, routeVia("192.0.2.0/24", "eth0"), routeVia("fe80::/64", "eth0"))
		}},
		{"k3s with flannel on one node", "error OutageRequired", "k3s enables or disables", func(s *clusterFacts, n *node) {
			useK3s(n, "")
			s.nodes, n.pods = s.nodes[:1], []string{"default/web"}
			n.facts.Routes = []nodetask.Route{routeVia("10.244.0.0/24", "cni0")}
		}},
		{"flannel's wireguard backend", "error OutageRequired", "flannel provides the pod network, and cannot run beside Kith: its wireguard backend", func(s *clusterFacts, _ *node) {
			addFlannel(s)
			for _, n := range s.nodes {
				n.facts.Routes = []nodetask.Route{routeVia("10.244.0.0/16", "flannel-wg")}
			}
		}},
		{"kube-router before Kith", "error OutageRequired", "kube-router", func(s *clusterFacts, _ *node) { s.pluginDaemonSets = router }},
		{"kube-router beside Kith", "warning OtherCNIDaemonSet", "kube-system/kube-router", func(s *clusterFacts, _ *node) {
			installKith(s)
			s.pluginDaemonSets = router
		}},
		{"flannel routing beside Kith", "error MigrationRequired", "flannel", func(s *clusterFacts, _ *node) {
			addFlannel(s)
			installKith(s)
		}},
		{"k3s's controller", "error OtherPolicyEngine", "without disable-network-policy", func(s *clusterFacts, n *node) {
			useK3s(n, `["server","--flannel-backend","none"]`)
			s.nodes[1].facts.KubeRouterChains = true
		}},
		{"k3s's controller beside Kith", "warning OtherPolicyEngine", "", func(s *clusterFacts, n *node) {
			installKith(s)
			useK3s(n, `["server"]`)
		}},
		{"remaining rules", "error OtherPolicyEngine", "KUBE-ROUTER", func(_ *clusterFacts, n *node) { n.facts.KubeRouterChains = true }},
		{"unreadable rules", "warning OtherPolicyEngine", "denied", func(_ *clusterFacts, n *node) { n.facts.KubeRouterError = "denied" }},
	} {
		s := factsWithoutProblems()
		tt.change(s, s.nodes[0])
		r := s.evaluate()
		var got []string
		for _, p := range r.Problems {
			got = append(got, fmt.Sprint(p.Severity, " ", p.Code))
		}
		var text strings.Builder
		if r.Print(&text); strings.Join(got, ", ") != tt.want || !strings.Contains(text.String(), tt.detail) {
			t.Errorf("%s: want %q with %q, got:\n%s", tt.name, tt.want, tt.detail, &text)
		}
	}
}

func k3sArgsCases() map[string]bool {
	return map[string]bool{
		`["server"]`: true,
		`["server","--disable-network-policy","false"]`:                            true,
		`["server","--disable-network-policy"]`:                                    false,
		`["server","--disable-network-policy","--flannel-backend","none"]`:         false,
		`["server","--disable-network-policy","false","--disable-network-policy"]`: false,
		`["server","--disable-network-policy","true"]`:                             false,
		`["agent","--node-name","server"]`:                                         false,
		`[]`:                                                                       false,
		``:                                                                         false,
	}
}

func TestK3sArgumentsShowPolicyController(t *testing.T) {
	for annotation, want := range k3sArgsCases() {
		if got := enablesK3sPolicyController(annotation); got != want {
			t.Errorf("%s: got %v, want %v", annotation, got, want)
		}
	}
}

// FuzzK3sArguments checks that only a JSON list is ever taken for a server's arguments.
func FuzzK3sArguments(f *testing.F) {
	for annotation := range k3sArgsCases() {
		f.Add(annotation)
	}
	f.Fuzz(func(t *testing.T, annotation string) {
		if enablesK3sPolicyController(annotation) && !strings.HasPrefix(strings.TrimSpace(annotation), "[") {
			t.Errorf("%q: got enabled, want not", annotation)
		}
	})
}

func TestDaemonSetsAreAssignedToPlugins(t *testing.T) {
	for _, tt := range []struct{ name, arg, want string }{
		{"kube-flannel-ds", "", Flannel},
		{"kube-flannel-ds-amd64", "", Flannel},
		{"flannel-exporter", "", ""},
		{"kube-router", "--run-firewall=false", kubeRouter},
		{"kube-router", "--enable-cni=false", ""},
		{"kube-router", "--run-router=false", ""},
	} {
		u := &unstructured.Unstructured{}
		u.SetName(tt.name)
		if err := unstructured.SetNestedSlice(u.Object, []any{map[string]any{"args": []any{tt.arg}}}, "spec", "template", "spec", "containers"); err != nil {
			t.Fatal(err)
		}
		if got := pluginOfDaemonSet(u); got != tt.want {
			t.Errorf("%s %s: got %q, want %q", tt.name, tt.arg, got, tt.want)
		}
	}
}
