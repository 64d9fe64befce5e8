package manifest

import (
	"fmt"
	"strings"
	"testing"
)

func TestTenantAuditSettingAppliesOnlyToNetworkPolicies(t *testing.T) {
	const text = `apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: ConfigMap, metadata: {name: kith}, data: {kith.yaml: "policy: {tenantAudit: %t}"}}
- {apiVersion: v1, kind: Namespace, metadata: {name: shop, annotations: {kith.network/mode: audit}}}
- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: a, namespace: shop}}
- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: b, annotations: {kith.network/mode: audit}}}
- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: c, annotations: {kith.network/enforce-from: "2200-01-01T00:00:00Z"}}}
- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: d, annotations: {kith.network/enforce-until: "2000-01-01T00:00:00Z"}}}
- {apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: e, annotations: {kith.network/mode: audit}},
   spec: {tier: Admin, priority: 1, subject: {namespaces: {}}}}`
	for allowed, want := range map[bool]int{true: 5, false: 1} {
		found, err := Read(Source{Paths: []string{"-"}, Stdin: strings.NewReader(fmt.Sprintf(text, allowed))})
		if got := len(found.Cluster.Audited); err != nil || got != want {
			t.Errorf("tenantAudit %t: got %d unenforced policies, want %d: %v", allowed, got, want, err)
		}
		if strings.Contains(fmt.Sprint(found.Notes), "false: Namespace shop, default/b, default/c, default/d") == allowed {
			t.Errorf("tenantAudit %t: got the notes %q, want the ignored annotations only if it is false", allowed, found.Notes)
		}
	}
}
