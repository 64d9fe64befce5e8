package bootrules

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
)

// testNodes returns the nodes n1 to n3. The first is the local node.
func testNodes() (nodes []overlay.Node) {
	for i := 1; i <= 3; i++ {
		ips := kithtest.Addrs(fmt.Sprint("192.0.2.", i), fmt.Sprint("2001:db8::", i))
		nodes = append(nodes, overlay.Node{
			Name: fmt.Sprint("n", i), InternalIPs: ips, Addresses: ips,
			PodCIDRs: kithtest.Prefixes(fmt.Sprintf("10.244.%d.0/24", i), fmt.Sprintf("fd00:%d::/64", i)),
		})
	}
	return nodes
}

func reserve(what string, ips ...string) (all []overlay.ReservedRange) {
	for _, ip := range kithtest.Addrs(ips...) {
		all = append(all, overlay.Reserve(ip, what))
	}
	return all
}

func TestPodGuardCoversOnlyAddressesThatAreMeantForPods(t *testing.T) {
	podRanges := kithtest.Prefixes("10.244.0.0/16")
	for _, tt := range []struct {
		name, ip string
		bounds   overlay.PodCIDRBounds
		want     bool
	}{
		{"remote pod", "10.244.2.5", overlay.PodCIDRBounds{}, true},
		{"former local pod", "10.244.1.5", overlay.PodCIDRBounds{}, true},
		{"unknown pod range", "10.244.9.5", overlay.PodCIDRBounds{}, false},
		{"later node", "10.244.9.5", overlay.PodCIDRBounds{PodRanges: podRanges}, true},
		{"later node with IPv6", "fd00:0:0:9::5", overlay.PodCIDRBounds{PodRanges: kithtest.Prefixes("fd00::/48")}, true},
		{"range with the nodes", "192.0.9.5", overlay.PodCIDRBounds{PodRanges: kithtest.Prefixes("192.0.0.0/16")}, false},
		{"range with Services", "10.244.9.5", overlay.PodCIDRBounds{PodRanges: podRanges, ServiceCIDRs: kithtest.Prefixes("10.244.128.0/20")}, false},
		{"range with a DNS server", "10.244.9.5", overlay.PodCIDRBounds{PodRanges: podRanges, ReservedRanges: reserve("DNS", "10.244.8.8")}, false},
		{"DNS server in a pod CIDR", "10.244.2.8", overlay.PodCIDRBounds{ReservedRanges: reserve("DNS", "10.244.2.8")}, false},
		{"pod beside that server", "10.244.2.9", overlay.PodCIDRBounds{ReservedRanges: reserve("DNS", "10.244.2.8")}, true},
	} {
		cidrs := NewPodTraffic(testNodes(), tt.bounds, overlay.Migration{}).cidrs
		hasIP := func(cidr netip.Prefix) bool { return cidr.Contains(netip.MustParseAddr(tt.ip)) }
		if got := slices.ContainsFunc(cidrs, hasIP); got != tt.want {
			t.Errorf("%s: got %s in %v: %t, want %t", tt.name, tt.ip, cidrs, got, tt.want)
		}
	}
}

func TestPodCIDRsAreSavedWithoutNodeEncryption(t *testing.T) {
	r := newTestReconciler(t)
	r.guard = &TunnelTraffic{Pods: NewPodTraffic(testNodes()[:2], overlay.PodCIDRBounds{}, overlay.Migration{})}
	r.expectSaved(t, "pods4 { 10.244.1.0/24, 10.244.2.0/24 }")
	r.guard = &TunnelTraffic{Pods: NewPodTraffic(testNodes(), overlay.PodCIDRBounds{}, overlay.Migration{})}
	r.expectSaved(t, "pods4 { 10.244.1.0/24, 10.244.2.0/23 }")
}

// thousandNodes returns dual-stack nodes whose pod CIDRs cannot be merged.
func thousandNodes() (nodes []overlay.Node) {
	for i := range 1000 {
		nodes = append(nodes, overlay.Node{
			Addresses: kithtest.Addrs(fmt.Sprintf("198.18.%d.%d", i/100, i%100), fmt.Sprint("2001:db8:1::", i)),
			PodCIDRs:  kithtest.Prefixes(fmt.Sprintf("10.%d.%d.0/24", 244+i/100, i%100*2), fmt.Sprintf("fd00:%d::/64", i)),
		})
	}
	return nodes
}

func BenchmarkPodGuardOfThousandNodes(b *testing.B) {
	nodes := thousandNodes()
	for b.Loop() {
		guardScript(TunnelTraffic{Pods: NewPodTraffic(nodes, overlay.PodCIDRBounds{}, overlay.Migration{})}, guardLifetime)
	}
}
