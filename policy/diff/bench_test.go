package diff

import (
	"fmt"
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// largeCluster returns 10,000 pods in 2,000 workloads on 100 nodes, with 1,000 typical policies. Each policy allows
// ingress to one workload from two peers, and every fourth also has an egress rule.
func largeCluster() policy.Cluster {
	app := func(i int) labels.Selector { return labels.SelectorFromSet(labels.Set{"app": fmt.Sprint("app", i%40)}) }
	var c policy.Cluster
	for i := range 50 {
		c.Namespaces = append(c.Namespaces, identity.Namespace{Name: fmt.Sprint("ns", i), Labels: map[string]string{"team": fmt.Sprint(i % 7)}})
	}
	for i := range 100 {
		c.Nodes = append(c.Nodes, policy.Node{
			Name: fmt.Sprint("node", i), PodCIDRs: []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 244, byte(i)}), 24)},
			Addresses: []netip.Addr{netip.AddrFrom4([4]byte{192, 0, 2, byte(i)})}, MeshIPs: []netip.Addr{netip.AddrFrom4([4]byte{10, 244, byte(i), 1})},
		})
	}
	for i := range 10_000 {
		c.Pods = append(c.Pods, identity.Pod{
			Namespace: fmt.Sprint("ns", i%50), Name: fmt.Sprint("pod", i), UID: fmt.Sprint(i), Created: time.Unix(int64(i), 0),
			Labels:    map[string]string{"app": fmt.Sprint("app", i/50%40), "pod": fmt.Sprint(i)},
			Addresses: []netip.Addr{netip.AddrFrom4([4]byte{10, 244, byte(i % 100), byte(2 + i/100)})},
		})
	}
	for i := range 1_000 {
		port := []policy.Port{{Protocol: identity.TCP, First: uint16(8000 + i%9), Last: uint16(8000 + i%9)}}
		p := policy.Policy{Namespace: fmt.Sprint("ns", i%50), Name: fmt.Sprint("p", i), Subject: app(i / 50), Ingress: &policy.Rules{
			{Peers: []policy.Peer{{OwnNamespace: true, Pods: app(i)}}, AllPorts: true},
			{Peers: []policy.Peer{{Namespaces: labels.SelectorFromSet(labels.Set{"team": fmt.Sprint(i % 7)}), Pods: app(i + 1)}}, Ports: port},
		}}
		if i%4 == 0 {
			block := policy.IPBlock{CIDR: netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i % 50)}), 24)}
			p.Egress = &policy.Rules{{Peers: []policy.Peer{{Namespaces: labels.Everything(), Pods: labels.Everything()}, {Block: &block}}, AllPorts: true}}
		}
		c.Policies = append(c.Policies, p)
	}
	return c
}

// BenchmarkDiff measures adding one policy to 999 others, and adding all 1,000 at once.
func BenchmarkDiff(b *testing.B) {
	after := largeCluster()
	one, none := after, after
	one.Policies, none.Policies = after.Policies[1:], nil
	for name, before := range map[string]policy.Cluster{"one": one, "all": none} {
		b.Run(name, func(b *testing.B) {
			var r Result
			for b.Loop() {
				if r = Compare(before, after, ByCause); r.TooComplex {
					b.Fatal("too complex")
				}
			}
			var m runtime.MemStats
			runtime.ReadMemStats(&m)
			b.ReportMetric(float64(len(r.Lines)), "lines")
			b.ReportMetric(float64(m.Sys>>20), "MB")
		})
	}
}

// BenchmarkDiffWithIsolatedNamespaces measures adding a policy that isolates all namespaces, and adding one policy
// beside it.
func BenchmarkDiffWithIsolatedNamespaces(b *testing.B) {
	without := largeCluster()
	after := without
	after.Policies = append(slices.Clip(without.Policies), isolateNamespaces(policy.Baseline, policy.Ingress))
	one := after
	one.Policies = after.Policies[1:]
	for name, before := range map[string]policy.Cluster{"isolation": without, "one": one} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				if Compare(before, after, ByCause).TooComplex {
					b.Fatal("too complex")
				}
			}
		})
	}
}

// BenchmarkDiffWithLongCIDRList measures deleting one policy beside another that lists many CIDRs, such as those of a
// country. The time should grow in proportion to the list.
func BenchmarkDiffWithLongCIDRList(b *testing.B) {
	for _, n := range []int{2_000, 20_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			before, after := clustersWithCIDRList(n)
			for b.Loop() {
				Compare(before, after, ByCause)
			}
		})
	}
}

func TestCIDRsOfOneRuleShareAClass(t *testing.T) {
	classes := func(n int) int {
		d := newDiffer(clustersWithCIDRList(n))
		d.collectNetworks()
		return len(d.snapshots[0].classes)
	}
	if few, many := classes(2), classes(500); many != few {
		t.Errorf("got %d classes of IPs for 500 CIDRs, want %d as for 2", many, few)
	}
}

// clustersWithCIDRList returns a cluster with a rule for n CIDRs, before and after another policy is deleted.
func clustersWithCIDRList(n int) (before, after policy.Cluster) {
	rule := policy.Rule{AllPorts: true}
	for i := range n {
		rule.Peers = append(rule.Peers, policy.Peer{Block: &policy.IPBlock{CIDR: netip.PrefixFrom(netip.AddrFrom4([4]byte{20, byte(i >> 7), byte(2 * i)}), 24)}})
	}
	before.Policies = []policy.Policy{
		{Namespace: "edge", Name: "country", Subject: labels.Everything(), Ingress: &policy.Rules{rule}},
		{Namespace: "edge", Name: "deny", Subject: labels.Everything(), Egress: &policy.Rules{}},
	}
	after.Policies = before.Policies[:1]
	return before, after
}

func TestSharedPoliciesDoNotMultiplyAllocations(t *testing.T) {
	allocated := func(shared int) uint64 {
		var after policy.Cluster
		after.Namespaces = []identity.Namespace{{Name: "a"}}
		for i := range 200 {
			l := labels.Set{"app": fmt.Sprint("w", i)}
			after.Pods = append(after.Pods, identity.Pod{Namespace: "a", Name: fmt.Sprint("w", i), Labels: l, Addresses: []netip.Addr{netip.AddrFrom4([4]byte{10, 244, 0, byte(i + 2)})}})
			after.Policies = append(after.Policies, policy.Policy{Namespace: "a", Name: fmt.Sprint("w", i), Subject: labels.SelectorFromSet(l), Ingress: &policy.Rules{}, Egress: &policy.Rules{}})
		}
		for i := range shared {
			after.Policies = append(after.Policies, policy.Policy{Namespace: "a", Name: fmt.Sprint("shared", i), Subject: labels.Everything(), Ingress: &policy.Rules{}, Egress: &policy.Rules{}})
		}
		before := after
		before.Policies = nil
		var start, end runtime.MemStats
		runtime.ReadMemStats(&start)
		Compare(before, after, ByCause)
		runtime.ReadMemStats(&end)
		return (end.TotalAlloc - start.TotalAlloc) >> 20
	}
	if one, many := allocated(1), allocated(30); many > 2*one {
		t.Errorf("30 shared policies allocate %d MB, want at most twice the %d MB of one", many, one)
	}
}
