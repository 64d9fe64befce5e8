package agent

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	policyv1alpha2 "sigs.k8s.io/network-policy-api/apis/v1alpha2"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/identity"
	identitykube "github.com/kithnet/kith/identity/kube"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/compiletest"
	policykube "github.com/kithnet/kith/policy/kube"
	"github.com/kithnet/kith/policy/sim"
)

// This file has the fixture for known_bugs_test.go. Those tests check that Kith does not have known bugs of other
// policy engines: each compiles YAML manifests into the nodes' rules and checks the verdicts. The mutants stage of
// `make test-full` injects each bug into Kith and checks that its test fails.

// simCluster is a simulated cluster of two nodes. node1 has the pod CIDRs 10.244.1.0/24 and fd00:1::/64; node2 has
// 10.244.2.0/24 and fd00:2::/64.
type simCluster struct {
	*testing.T
	cluster policy.Cluster
	nodes   []*sim.Simulator
}

// newSimCluster builds a cluster from YAML manifests of Namespaces, Pods, NetworkPolicies and ClusterNetworkPolicies.
func newSimCluster(t *testing.T, manifests string) *simCluster {
	t.Helper()
	r := &simCluster{T: t}
	for i := 1; i <= 2; i++ {
		node := overlay.Node{Name: fmt.Sprint("node", i), PodCIDRs: kithtest.Prefixes(fmt.Sprintf("10.244.%d.0/24", i), fmt.Sprintf("fd00:%d::/64", i)), InternalIPs: kithtest.Addrs(fmt.Sprint("172.18.0.", i))}
		r.cluster.Nodes = append(r.cluster.Nodes, compilerNetwork(node.Name, []overlay.Node{node}, nil).Nodes...)
	}
	for _, document := range strings.Split(manifests, "\n---\n") {
		r.addManifest([]byte(document))
	}
	for _, n := range r.cluster.Nodes {
		in := compiletest.NodeInput(r.cluster, n.Name)
		r.nodes = append(r.nodes, sim.ForNode(in.Network, in.Attachments, compiletest.MemoryTable(compiletest.Compile(in))))
	}
	return r
}

func (c *simCluster) addManifest(document []byte) {
	c.Helper()
	var kind metav1.TypeMeta
	c.must(yaml.Unmarshal(document, &kind))
	switch kind.Kind {
	case "Namespace":
		var n corev1.Namespace
		c.must(yaml.UnmarshalStrict(document, &n))
		namespace, err := identitykube.ConvertNamespace(&n)
		c.must(err)
		c.cluster.Namespaces = append(c.cluster.Namespaces, namespace)
	case "Pod":
		var p corev1.Pod
		c.must(yaml.UnmarshalStrict(document, &p))
		pod, err := identitykube.ConvertPod(&p)
		c.must(err)
		c.cluster.Pods = append(c.cluster.Pods, pod)
	case "NetworkPolicy":
		var np networkingv1.NetworkPolicy
		c.must(yaml.UnmarshalStrict(document, &np))
		p, problems := policykube.Translate(&np)
		for _, problem := range problems {
			c.Error(problem)
		}
		c.cluster.Policies = append(c.cluster.Policies, p)
	case "ClusterNetworkPolicy":
		var cnp policyv1alpha2.ClusterNetworkPolicy
		c.must(yaml.UnmarshalStrict(document, &cnp))
		p, problems := policykube.TranslateCluster(&cnp)
		for _, problem := range problems {
			c.Error(problem)
		}
		c.cluster.Policies = append(c.cluster.Policies, p)
	default:
		c.Fatalf("unsupported manifest: %s", document)
	}
}

func (c *simCluster) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *simCluster) expectAllowed(flows ...string) { c.Helper(); c.expectVerdict(flows, true) }

func (c *simCluster) expectDenied(flows ...string) { c.Helper(); c.expectVerdict(flows, false) }

// expectVerdict checks that both the reference evaluator and the compiled rules give the wanted verdict for flows such
// as "10.244.1.10 > 10.244.2.10 TCP 80".
func (c *simCluster) expectVerdict(flows []string, want bool) {
	c.Helper()
	for _, text := range flows {
		flow := c.parseFlow(text)
		verdict := policy.Decide(c.cluster, flow)
		delivered, trace, err := c.isDelivered(flow)
		if err != nil || delivered != want || verdict.Allowed != want {
			c.Errorf("%s: got delivered %t (%s, %v) and the reference verdict %+v; want %t", text, delivered, trace, err, verdict, want)
		}
	}
}

// isDelivered reports whether every node passes a flow.
func (c *simCluster) isDelivered(f policy.Flow) (delivered bool, droppedBy string, err error) {
	for _, n := range c.nodes {
		if delivered, droppedBy, err = n.IsDelivered(f); !delivered {
			break
		}
	}
	return delivered, droppedBy, err
}

func (c *simCluster) parseFlow(text string) policy.Flow {
	c.Helper()
	var src, dst, protocol string
	var f policy.Flow
	if _, err := fmt.Sscanf(text, "%s > %s %s %d", &src, &dst, &protocol, &f.Port); err != nil {
		c.Fatalf("flow %q: %v", text, err)
	}
	f.Source, f.Destination = netip.MustParseAddr(src), netip.MustParseAddr(dst)
	f.Protocol = map[string]identity.Protocol{"TCP": identity.TCP, "UDP": identity.UDP, "SCTP": identity.SCTP, "ICMP": 1, "ICMPv6": 58}[protocol]
	return f
}

const namespaceManifests = `
kind: Namespace
metadata: {name: a, labels: {kubernetes.io/metadata.name: a, team: red}}
---
kind: Namespace
metadata: {name: b, labels: {kubernetes.io/metadata.name: b, team: blue}}
`

// podManifests defines the pods a/web and a/db on the first node, b/web on the second, and their namespaces.
const podManifests = namespaceManifests + `
---
kind: Pod
metadata: {namespace: a, name: web, labels: {app: web}}
spec: {containers: [{name: c, ports: [{name: http, containerPort: 80}]}]}
status: {podIPs: [{ip: 10.244.1.10}, {ip: "fd00:1::10"}]}
---
kind: Pod
metadata: {namespace: a, name: db, labels: {app: db}}
status: {podIPs: [{ip: 10.244.1.11}, {ip: "fd00:1::11"}]}
---
kind: Pod
metadata: {namespace: b, name: web, labels: {app: web}}
status: {podIPs: [{ip: 10.244.2.10}, {ip: "fd00:2::10"}]}
`
