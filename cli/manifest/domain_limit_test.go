package manifest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kithnet/kith/policy"
)

// domainPolicyText returns a NetworkPolicy with one rule that has the given number of names, and with more metadata.
func domainPolicyText(name string, names int, metadata string) string {
	values := make([]string, names)
	for i := range values {
		values[i] = fmt.Sprintf("n%d.example.com", i)
	}
	return fmt.Sprintf(`---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: %s, namespace: shop%s}
spec:
  podSelector: {}
  policyTypes: [Egress]
  egress:
  - to: [{podSelector: {matchExpressions: [{key: kith.network/domain, operator: In, values: [%s]}]}}]
`, name, metadata, strings.Join(values, ", "))
}

func TestDomainLimitIsAnErrorInManifestsAndANoteInClusters(t *testing.T) {
	const message = "spec.egress[0]: with the domain names of this rule (200), the namespace's NetworkPolicies exceed their limit of 256"
	_, err := readText(domainPolicyText("a", 200, "") + domainPolicyText("b", 200, ""))
	if err == nil || !strings.Contains(err.Error(), ":18: ") || !strings.Contains(err.Error(), "shop/b") || !strings.Contains(err.Error(), message) {
		t.Errorf("got %v, want an error for line 18 of shop/b: %s", err, message)
	}
	const stored = `, uid: u, resourceVersion: "1", creationTimestamp: "%d-01-01T00:00:00Z"`
	found := mustRead(t, domainPolicyText("a", 200, fmt.Sprintf(stored, 2021))+domainPolicyText("b", 200, fmt.Sprintf(stored, 2020)))
	if got := found.InvalidPolicies; len(got) != 1 || !strings.Contains(got[policy.Name{Namespace: "shop", Name: "a"}], message) {
		t.Errorf("got refused policies %v, want only the newer one", got)
	}
	if newer, older := found.Cluster.Policies[0], found.Cluster.Policies[1]; newer.HasDomainPeer() || !older.HasDomainPeer() {
		t.Error("want only the rule of the newer policy to be closed")
	}
	if notes := strings.Join(found.Notes, "\n"); !strings.Contains(notes, message) {
		t.Errorf("got notes %q, want %q", notes, message)
	}
}
