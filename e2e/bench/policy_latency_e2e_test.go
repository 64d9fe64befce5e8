//go:build e2e

package bench

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/window"
)

const (
	policyCount     = 1000
	changeCount     = 100
	policyNamespace = "live"
	flowTimeout     = 20 * time.Second
)

// BenchmarkPolicyToLive measures how quickly a policy change affects open connections, in a cluster with 1,000
// policies. From the API server's response, "cut" is the time until the last newly denied datagram passes, and "open"
// is the time until the first newly allowed one does.
//
// It uses UDP and TCP, within a node and between nodes, and reports the slowest. TCP is excluded from "open", because a
// blocked TCP connection resumes only after its sender's retransmission timeout.
func BenchmarkPolicyToLive(b *testing.B) {
	l := newPolicyBench(b)
	l.startFlows()
	for b.Loop() {
		var cut, open []time.Duration
		for range changeCount {
			cut = append(cut, l.measureChange(denied))
			open = append(open, l.measureChange(allowed))
		}
		report := func(name string, s window.Spread) {
			b.Logf("%s: %s", name, s)
			b.ReportMetric(float64(s.P50.Microseconds())/1000, name+"_p50_ms")
			b.ReportMetric(float64(s.P99.Microseconds())/1000, name+"_p99_ms")
		}
		report("cut", window.SpreadOf(cut))
		report("open", window.SpreadOf(open))
	}
	b.Logf("interval between the datagrams of a flow: %s", l.sender.Pace())
	b.ReportMetric(0, "ns/op")
}

// policyBench is a cluster with many policies, and open connections to one pod.
type policyBench struct {
	*testing.B
	*cluster.Cluster
	client   kubernetes.Interface
	sender   *window.Lab
	udpFlows []*window.Flow
	tcpFlows []*window.Flow

	mu       sync.Mutex
	podsByIP map[netip.Addr]*window.End
}

// newPolicyBench creates three pods and the policies.
func newPolicyBench(b *testing.B) *policyBench {
	b.Helper()
	l := &policyBench{B: b, Cluster: openCluster(b), podsByIP: map[netip.Addr]*window.End{}}
	ctx := l.Context()
	config, err := clientcmd.BuildConfigFromFlags("", l.Kubeconfig())
	fixture.MustDo(l.B, "read kubeconfig", err)
	config.QPS, config.Burst = 500, 500
	l.client, err = kubernetes.NewForConfig(config)
	fixture.MustDo(l.B, "make client", err)
	for _, n := range l.Members {
		root, err := l.Root(n.Name)
		fixture.MustDo(l.B, "find node", err)
		fixture.MustDo(l.B, "watch pods", window.Spy(ctx, window.Site{Node: n.Name, Root: root, Family: unix.AF_INET}, l.addPod))
	}
	l.Cleanup(func() {
		if _, err := l.Kubectl(context.Background(), "delete", "namespace", policyNamespace, "--timeout=300s"); err != nil {
			l.Error(err)
		}
	})
	here, there := l.Members[0].Name, l.Members[1].Name
	fixture.MustDo(l.B, "make pods", l.Apply(ctx, "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+policyNamespace+"}\n---\n"+
		pausePodYAML("receiver", here)+pausePodYAML("local", here)+pausePodYAML("remote", there)))
	for i := range policyCount {
		_, err := l.client.NetworkingV1().NetworkPolicies(policyNamespace).Create(ctx, numberedPolicy(i), metav1.CreateOptions{})
		fixture.MustDo(l.B, "make policy", err)
	}
	l.awaitPod("remote")
	return l
}

// startFlows opens a UDP flow and a TCP connection to the receiver from each sender.
func (b *policyBench) startFlows() {
	b.Helper()
	receiver := b.awaitPod("receiver")
	b.sender = window.Start(b.Context(), time.Millisecond)
	for _, name := range []string{"local", "remote"} {
		f, err := b.sender.Flow(b.awaitPod(name), receiver)
		fixture.MustDo(b.B, "start flow", err)
		b.udpFlows = append(b.udpFlows, f)
		b.awaitFirstDelivery(f)
		f, err = b.sender.Stream(b.awaitPod(name), receiver)
		fixture.MustDo(b.B, "open connection", err)
		b.tcpFlows = append(b.tcpFlows, f)
		b.awaitFirstDelivery(f)
	}
}

func (b *policyBench) addPod(e *window.End) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.podsByIP[e.Address] = e
}

// awaitPod waits until a pod has an IP, and returns its network namespace.
func (b *policyBench) awaitPod(name string) *window.End {
	b.Helper()
	for start := time.Now(); time.Since(start) < 6*flowTimeout; time.Sleep(200 * time.Millisecond) {
		p, err := b.client.CoreV1().Pods(policyNamespace).Get(b.Context(), name, metav1.GetOptions{})
		fixture.MustDo(b.B, "read pod", err)
		a, _ := netip.ParseAddr(p.Status.PodIP)
		b.mu.Lock()
		e := b.podsByIP[a]
		b.mu.Unlock()
		if e != nil {
			return e
		}
	}
	b.Fatalf("pod %s does not come up", name)
	return nil
}

func pausePodYAML(name, node string) string {
	return fmt.Sprintf(`
apiVersion: v1
kind: Pod
metadata: {name: %[1]s, namespace: %[2]s, labels: {role: %[1]s}}
spec:
  nodeName: %[3]s
  terminationGracePeriodSeconds: 0
  tolerations: [{operator: Exists}]
  containers: [{name: pause, image: "%[4]s"}]
---
`, name, policyNamespace, node, artifacts.PauseImage)
}

// numberedPolicy returns the i-th policy. Every tenth policy selects the receiver pod, so that the receiver's rules
// come from many policies. Policy 0 allows the measured flows.
func numberedPolicy(i int) *networkingv1.NetworkPolicy {
	p := &networkingv1.NetworkPolicy{ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprintf("p%d", i)}}
	p.Spec.PodSelector.MatchLabels = map[string]string{"role": fmt.Sprintf("app%d", i)}
	if i%10 == 0 {
		p.Spec.PodSelector.MatchLabels = map[string]string{"role": "receiver"}
	}
	p.Spec.Ingress = ingressFromRoles(fmt.Sprintf("client%d", i))
	if i == 0 {
		p.Spec.Ingress = ingressFromRoles("local", "remote")
	}
	return p
}

func ingressFromRoles(roles ...string) []networkingv1.NetworkPolicyIngressRule {
	var peers []networkingv1.NetworkPolicyPeer
	for _, role := range roles {
		peers = append(peers, networkingv1.NetworkPolicyPeer{PodSelector: &metav1.LabelSelector{MatchLabels: map[string]string{"role": role}}})
	}
	return []networkingv1.NetworkPolicyIngressRule{{From: peers}}
}

// measureChange updates policy 0 to deny or allow the flows, and returns the time until all flows reflect it.
func (b *policyBench) measureChange(state flowVerdict) time.Duration {
	b.Helper()
	p := numberedPolicy(0)
	if state == denied {
		p.Spec.Ingress = nil
	}
	_, err := b.client.NetworkingV1().NetworkPolicies(policyNamespace).Update(b.Context(), p, metav1.UpdateOptions{})
	fixture.MustDo(b.B, "change policy", err)
	answered := time.Now()
	all := slices.Concat(b.udpFlows, b.tcpFlows)
	for _, f := range all {
		f.Mark(answered)
	}
	slowest := time.Duration(0)
	for _, f := range all {
		switch {
		case state == denied:
			slowest = max(slowest, b.awaitLastDelivery(f, answered).Sub(answered))
		case slices.Contains(b.udpFlows, f):
			slowest = max(slowest, b.awaitFirstDelivery(f).Sub(answered))
		default:
			b.awaitFirstDelivery(f)
		}
	}
	return slowest
}

// flowVerdict is the effect of a policy on the flows.
type flowVerdict string

const (
	denied  flowVerdict = "denied"
	allowed flowVerdict = "allowed"
)

// awaitFirstDelivery waits until a flow delivers a datagram, and returns its arrival time.
func (b *policyBench) awaitFirstDelivery(f *window.Flow) time.Time {
	b.Helper()
	for start := time.Now(); time.Since(start) < flowTimeout; time.Sleep(time.Millisecond) {
		if c := f.Count(); c.Delivered > 0 {
			return c.First
		}
	}
	b.Fatalf("%s: no datagram passes", f)
	return time.Time{}
}

// awaitLastDelivery waits until a flow stops. It returns when the last delivered datagram was sent, or the time of the
// change if none was delivered after it.
func (b *policyBench) awaitLastDelivery(f *window.Flow, change time.Time) time.Time {
	b.Helper()
	const quiet = 200 * time.Millisecond
	for last := change; time.Since(change) < flowTimeout; time.Sleep(5 * time.Millisecond) {
		if c := f.Count(); c.LastSent.After(last) {
			last = c.LastSent
		}
		if time.Since(last) > quiet {
			return last
		}
	}
	b.Fatalf("%s: datagrams still pass", f)
	return time.Time{}
}
