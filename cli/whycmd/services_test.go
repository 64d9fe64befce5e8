package whycmd

import (
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"
)

// peerObjects extends the example cluster with two headless Services, one of which has no ports. A policy closes the
// first of their two endpoints.
const peerObjects = `
- {apiVersion: v1, kind: Service, metadata: {name: peers, namespace: shop}, spec: {clusterIP: None, ports: [{port: 7000}]}}
- {apiVersion: v1, kind: Service, metadata: {name: portless, namespace: shop}, spec: {clusterIP: None}}
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  metadata: {name: peers, namespace: shop, labels: {kubernetes.io/service-name: peers}}
  addressType: IPv4
  ports: [{port: 7000}]
  endpoints: &endpoints [{addresses: [10.244.1.60]}, {addresses: [10.244.1.61]}]
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  metadata: {name: portless, namespace: shop, labels: {kubernetes.io/service-name: portless}}
  addressType: IPv4
  endpoints: *endpoints
- apiVersion: v1
  kind: Pod
  metadata: {name: closed, namespace: shop, labels: {app: closed}}
  spec: {nodeName: node-1, containers: [{name: c}]}
  status: {phase: Running, podIP: 10.244.1.60}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: closed, namespace: shop}
  spec: {podSelector: {matchLabels: {app: closed}}, policyTypes: [Ingress]}
`

// No agent responds in this test, so the summary must not claim checks on the nodes.
func TestHeadlessServiceHasAPathToEachEndpoint(t *testing.T) {
	server := new(objectServer)
	client := server.client(t)
	var objects []unstructured.Unstructured
	if err := yaml.Unmarshal([]byte(peerObjects), &objects); err != nil {
		t.Fatal(err)
	}
	server.Items = append(server.Items, objects...)
	for _, to := range []string{"svc/peers:7000", "svc/portless:7000"} {
		q, err := Parse("deploy/web", to, "shop")
		if err != nil {
			t.Fatal(err)
		}
		const want = "one of 2 paths, of which the policies deny 1"
		if r, err := Run(t.Context(), client, q); err != nil || r.OtherPaths != want {
			t.Errorf("%s: got %q with the cause %q and the error %v, want %q", to, r.OtherPaths, r.Cause, err, want)
		}
	}
}
