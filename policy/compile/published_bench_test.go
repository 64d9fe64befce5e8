package compile

import (
	"fmt"
	"net/netip"
	"runtime"
	"testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// clusterShape describes one of the clusters for which Antrea publishes time and memory figures
// (networkpolicy_controller_perf_test.go). Each namespace runs several apps, and each app has policies that allow
// ingress from its own pods.
type clusterShape struct {
	namespaces, apps, replicas int
	denyAll                    bool // add a default-deny ingress policy to each namespace
	policiesPerApp             int  // number of identical policies per app
}

// BenchmarkPublished compiles Antrea's benchmark clusters on a node that runs 100 of the pods. Antrea computes the
// policies once for all nodes, whereas each Kith node computes its own part and must know all pods to do so.
func BenchmarkPublished(b *testing.B) {
	for name, p := range map[string]clusterShape{
		"25000 namespaces, 75000 policies, 100000 pods": {namespaces: 25_000, apps: 2, replicas: 2, denyAll: true, policiesPerApp: 1},
		"100 namespaces, 10100 policies, 100000 pods":   {namespaces: 100, apps: 100, replicas: 10, denyAll: true, policiesPerApp: 1},
		"1 namespace, 10000 policies, 10000 pods":       {namespaces: 1, apps: 1, replicas: 10_000, policiesPerApp: 10_000},
		"1 namespace, a policy for each of 10000 pods":  {namespaces: 1, apps: 10_000, replicas: 1, policiesPerApp: 1},
	} {
		b.Run(name, func(b *testing.B) {
			in := p.input(b)
			before := liveHeapBytes()
			var c *Compiler
			for b.Loop() {
				c = CompilerOf(in)
				c.Commit()
			}
			b.ReportMetric(b.Elapsed().Seconds()/float64(b.N), "s/compile")
			b.ReportMetric((float64(liveHeapBytes())-float64(before))/1e6, "MB")
			runtime.KeepAlive(in) // the input was counted in the heap baseline, so it must stay alive until here
			if c.Counts().Identities == 0 {
				b.Error("there are no identities")
			}
		})
	}
}

func (s clusterShape) input(b *testing.B) Input {
	in := Input{Network: Network{Node: "node0"}}
	for i := range 1000 {
		in.Network.Nodes = append(in.Network.Nodes, scaledNode(i))
	}
	for n := range s.namespaces {
		namespace := fmt.Sprintf("ns%d", n)
		in.Namespaces = append(in.Namespaces, identity.Namespace{Name: namespace, Labels: map[string]string{"app": namespace}})
		if s.denyAll {
			in.Policies = append(in.Policies, policy.Policy{Namespace: namespace, Name: "default-deny-all", Subject: mustSelector(b, "*"), Ingress: isolatingRules()})
		}
		for k := range s.apps {
			s.addApp(b, &in, namespace, k)
		}
	}
	return in
}

// addApp adds the pods and policies of the kth app of a namespace.
func (s clusterShape) addApp(b *testing.B, in *Input, namespace string, k int) {
	key, value := fmt.Sprintf("app-%d", k), fmt.Sprintf("scale-%d", k)
	same := mustSelector(b, key+"="+value)
	for i := range s.policiesPerApp {
		in.Policies = append(in.Policies, policy.Policy{Namespace: namespace, Name: fmt.Sprintf("np-%d-%d", k, i), Subject: same,
			Ingress: isolatingRules(policy.Rule{Peers: []policy.Peer{{OwnNamespace: true, Pods: same}}, AllPorts: true})})
	}
	for range s.replicas {
		i := len(in.Pods)
		pod := identity.Pod{Namespace: namespace, Name: fmt.Sprintf("pod-%d", i), UID: fmt.Sprintf("e0a1c5f2-0000-4000-8000-%012x", i),
			Labels: map[string]string{key: value}, Addresses: []netip.Addr{netip.AddrFrom4([4]byte{11, byte(i >> 16), byte(i >> 8), byte(i)})}}
		in.Pods = append(in.Pods, pod)
		if i < 100 {
			in.Attachments = append(in.Attachments, Attachment{Pod: pod.Key(), UID: pod.UID, Interface: fmt.Sprintf("kith-%010x", i), Addresses: pod.Addresses})
		}
	}
}

// BenchmarkPublishedUpdates mirrors Calico's label index benchmark (felix/labelindex): it adds a remote pod that many
// active selectors match. The pod has either a known identity or a new one.
func BenchmarkPublishedUpdates(b *testing.B) {
	for _, selectors := range []int{10, 100, 1000, 10_000} {
		in := clusterShape{namespaces: 1, apps: 1, replicas: 1}.input(b)
		for i := range selectors {
			peer := policy.Peer{OwnNamespace: true, Pods: mustSelector(b, fmt.Sprintf("app-0=scale-0,!without-%d", i))}
			in.Policies = append(in.Policies, policy.Policy{Namespace: "ns0", Name: fmt.Sprintf("np-%d", i), Subject: mustSelector(b, "*"),
				Ingress: isolatingRules(policy.Rule{Peers: []policy.Peer{peer}, AllPorts: true})})
		}
		c := CompilerOf(in)
		c.Commit()
		for _, kind := range []struct {
			name   string
			labels map[string]string
		}{{"known", in.Pods[0].Labels}, {"new", map[string]string{"app-0": "scale-0", "version": "2"}}} {
			b.Run(fmt.Sprintf("%d selectors, %s labels", selectors, kind.name), func(b *testing.B) {
				pod := identity.Pod{Namespace: "ns0", Name: "new", Labels: kind.labels, Addresses: []netip.Addr{netip.MustParseAddr("11.1.0.1")}}
				for b.Loop() {
					if c.PutPod(pod); c.Commit().Empty() {
						b.Fatal("no selector matches the pod")
					}
					c.DeletePod(pod.Key())
					c.Commit()
				}
				b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(2*b.N), "µs/update")
			})
		}
	}
}
