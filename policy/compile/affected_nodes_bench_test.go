package compile

import (
	"fmt"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// BenchmarkCountNodesNeedingSync uses 1,000 nodes with 30,000 pods and as many policies, of which 20 name the new pod.
func BenchmarkCountNodesNeedingSync(b *testing.B) {
	const namespaces, workloads = 100, 3000
	namespace := func(w int) string { return fmt.Sprint("team-", w%namespaces) }
	app := func(w int) labels.Set { return labels.Set{"app": fmt.Sprint("app-", w%workloads)} }
	var in Input
	for n := range namespaces {
		in.Namespaces = append(in.Namespaces, identity.Namespace{Name: namespace(n)})
	}
	rules := func(peer int) *policy.Rules {
		inNamespace := labels.Set{"kubernetes.io/metadata.name": namespace(peer)}
		return &policy.Rules{{AllPorts: true, Peers: []policy.Peer{{Namespaces: inNamespace.AsSelector(), Pods: app(peer).AsSelector()}}}}
	}
	for i := range 10 * workloads {
		name := fmt.Sprint("object-", i)
		in.Pods = append(in.Pods, identity.Pod{Namespace: namespace(i), Name: name, Labels: app(i), Node: fmt.Sprint("node-", i/30)})
		in.Policies = append(in.Policies, policy.Policy{
			Namespace: namespace(i), Name: name, Subject: app(i).AsSelector(), Ingress: rules(i + i/workloads*37), Egress: rules(i + i/workloads*41),
		})
	}
	c, newPod := CompilerOf(in), identity.Pod{Namespace: namespace(0), Name: "new", Labels: app(0)}
	for b.Loop() {
		nodes, _ := c.CountNodesNeedingSync(newPod)
		b.ReportMetric(float64(nodes), "nodes")
	}
}
