package nodepod

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/manifest"
)

// denialTestObjects has the server pod, and a pod that has taken over the client's IPv4 address.
const denialTestObjects = `
apiVersion: v1
kind: Pod
metadata: {name: server, namespace: kith-system, labels: {kith.network/node-task: echo}}
spec: {containers: [{name: c, image: i}]}
status: {podIPs: [{ip: 10.244.1.2}, {ip: "fd00:1::2"}]}
---
apiVersion: v1
kind: Pod
metadata: {name: successor, namespace: shop, creationTimestamp: "2026-01-01T00:00:00Z"}
spec: {containers: [{name: c, image: i}]}
status: {podIPs: [{ip: 10.244.0.2}]}
---
`

func denyingClusterPolicy(namespace, peer string) string {
	return `{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: guard}, spec: {tier: Admin, priority: 1,
  subject: {namespaces: {matchLabels: {kubernetes.io/metadata.name: ` + namespace + `}}}, egress: [{action: Deny, to: [` + peer + `]}]}}`
}

func TestOnlyDenyingPoliciesExplainFailedConnection(t *testing.T) {
	const networkPolicy = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed, namespace: kith-system"
	client := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: "client", Namespace: "kith-system", Labels: map[string]string{Label: "echo"}},
		Status:     corev1.PodStatus{PodIPs: []corev1.PodIP{{IP: "10.244.0.2"}, {IP: "fd00::2"}}},
	}
	servers := []netip.AddrPort{netip.MustParseAddrPort("10.244.1.2:8080"), netip.MustParseAddrPort("[fd00:1::2]:8080")}
	for name, test := range map[string]struct{ policy, want string }{
		"no policy":                     {},
		"policy for another namespace":  {policy: denyingClusterPolicy("shop", "{namespaces: {}}")},
		"policy for another network":    {policy: denyingClusterPolicy("kith-system", "{networks: [169.254.0.0/16]}")},
		"policy for one of two servers": {policy: denyingClusterPolicy("kith-system", "{networks: [10.244.0.0/16]}")},
		"policy for other pods":         {policy: networkPolicy + "}, spec: {podSelector: {matchLabels: {app: other}}}}"},
		"policy in audit mode":          {policy: networkPolicy + ", annotations: {kith.network/mode: audit}}, spec: {podSelector: {}}}"},
		"egress denial":                 {policy: denyingClusterPolicy("kith-system", "{namespaces: {}}"), want: "guard"},
		"ingress denial":                {policy: networkPolicy + "}, spec: {podSelector: {}}}", want: "closed"},
	} {
		t.Run(name, func(t *testing.T) {
			found, err := manifest.Read(manifest.Source{Paths: []string{"-"}, Stdin: strings.NewReader(denialTestObjects + test.policy)})
			if err != nil {
				t.Fatal(err)
			}
			if got := policyDenial(found.Cluster, client, servers); (got == "") != (test.want == "") || !strings.Contains(got, test.want) {
				t.Errorf("got the reason %q, want one that names the policy %q", got, test.want)
			}
			if got := policyDenial(found.Cluster, client, nil); got != "" {
				t.Errorf("got the reason %q for no failed server, want none", got)
			}
		})
	}
}

func TestFailedServersAreThoseInTerminationMessage(t *testing.T) {
	servers := []netip.AddrPort{netip.MustParseAddrPort("10.244.1.2:8080"), netip.MustParseAddrPort("110.244.1.2:8080")}
	if got := failedServers(servers, "no response from 110.244.1.2:8080: i/o timeout"); !slices.Equal(got, servers[1:]) {
		t.Errorf("got %v, want %v", got, servers[1:])
	}
}
