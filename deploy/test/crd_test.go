package deploytest

import (
	"strings"
	"testing"

	"helm.sh/helm/v3/pkg/engine"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/dynamic/fake"
)

// fakeLookupProvider backs the chart's lookup function with a fake dynamic client.
type fakeLookupProvider struct{ dynamic.Interface }

func (p fakeLookupProvider) GetClientFor(apiVersion, kind string) (dynamic.NamespaceableResourceInterface, bool, error) {
	version, err := schema.ParseGroupVersion(apiVersion)
	return p.Resource(version.WithResource(strings.ToLower(kind) + "s")), kind == "DaemonSet", err
}

// TestCRDUsesUpstreamCIDRValidationWhereSupported checks that the chart keeps the upstream CRD's CEL rule isCIDR, and
// substitutes "format: cidr" only on Kubernetes versions that cannot compile the rule.
func TestCRDUsesUpstreamCIDRValidationWhereSupported(t *testing.T) {
	for version, upstream := range map[string]bool{"v1.30.14-eks-1": false, "v1.31.0-gke.1": true, "v1.36.3+k3s1": true} {
		chart, all := loadChart(t, defaultNamespace, nil)
		all["Capabilities"] = capabilitiesForVersion(version)
		files, err := engine.Render(chart, all)
		if err != nil {
			t.Fatal(err)
		}
		text := files["kith/templates/definition.yaml"]
		if strings.Contains(text, "isCIDR") != upstream || strings.Contains(text, "format: cidr") == upstream {
			t.Errorf("%s: want upstream's validation: %t", version, upstream)
		}
	}
}

// TestChartUpgradesOnlyItsOwnOlderCRD checks that Helm leaves a newer CRD, or one that it did not install, unchanged.
func TestChartUpgradesOnlyItsOwnOlderCRD(t *testing.T) {
	lists := map[schema.GroupVersionResource]string{{Version: "v1", Resource: "pods"}: "PodList"}
	const name = "clusternetworkpolicies.policy.networking.k8s.io"
	for _, tt := range []struct {
		title, release, version string
		values                  map[string]any
		want                    bool
	}{
		{title: "no CRD installed", want: true},
		{title: "older", release: "kith", version: "v0.2.0", want: true},
		{title: "same version", release: "kith", version: "v0.3.0", want: true},
		{title: "newer", release: "kith", version: "v0.4.0-rc1"},
		{title: "newer", release: "kith", version: "v1.0.0"},
		{title: "older, not installed by Helm", version: "v0.2.0"},
		{title: "installed by another Helm release", release: "calico", version: "v0.2.0"},
		{title: "installed by this release, without a version", release: "kith", want: true},
		{title: "no CRD installed, and installation disabled", values: map[string]any{"clusterNetworkPolicies": map[string]any{"install": false}}},
	} {
		client := fake.NewSimpleDynamicClientWithCustomListKinds(runtime.NewScheme(), lists)
		if tt.release != "" || tt.version != "" {
			annotations := map[string]string{}
			if tt.release != "" {
				annotations["meta.helm.sh/release-name"] = tt.release
				annotations["meta.helm.sh/release-namespace"] = defaultNamespace
			}
			if tt.version != "" {
				annotations["policy.networking.k8s.io/bundle-version"] = tt.version
			}
			d := &unstructured.Unstructured{Object: map[string]any{"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}}
			d.SetName(name)
			d.SetAnnotations(annotations)
			client = fake.NewSimpleDynamicClientWithCustomListKinds(runtime.NewScheme(), lists, d)
		}
		chart, all := loadChart(t, defaultNamespace, tt.values)
		files, err := engine.RenderWithClientProvider(chart, all, fakeLookupProvider{client})
		if err != nil {
			t.Fatalf("%s %s: %v", tt.title, tt.version, err)
		}
		text := files["kith/templates/definition.yaml"]
		if got := strings.Contains(text, "name: "+name); got != tt.want {
			t.Errorf("%s %s %s: rendered %t, want %t", tt.title, tt.release, tt.version, got, tt.want)
		}
		if tt.want && !strings.Contains(text, "helm.sh/resource-policy: keep\n    argocd.argoproj.io/sync-options: Prune=false,Delete=false") {
			t.Errorf("%s: the CRD lacks the keep annotations, so uninstalling would delete all policies", tt.title)
		}
	}
}

// TestChartSkipsAHistoryCRDThatItDoesNotOwn checks that Helm can install Kith after another tool has uninstalled it.
func TestChartSkipsAHistoryCRDThatItDoesNotOwn(t *testing.T) {
	for release, want := range map[string]bool{"kith": true, "": false} {
		live := &unstructured.Unstructured{Object: map[string]any{"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}}
		live.SetName("traffichistories.kith.network")
		live.SetAnnotations(map[string]string{"meta.helm.sh/release-name": release, "meta.helm.sh/release-namespace": defaultNamespace})
		client := fake.NewSimpleDynamicClientWithCustomListKinds(runtime.NewScheme(), map[schema.GroupVersionResource]string{{Version: "v1", Resource: "pods"}: "PodList"}, live)
		chart, all := loadChart(t, defaultNamespace, nil)
		files, err := engine.RenderWithClientProvider(chart, all, fakeLookupProvider{client})
		if got := strings.Contains(files["kith/templates/history-crd.yaml"], "helm.sh/resource-policy: keep"); err != nil || got != want {
			t.Errorf("release %q: rendered %t, want %t: %v", release, got, want, err)
		}
	}
}
