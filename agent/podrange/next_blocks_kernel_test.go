//go:build kernel

package podrange

import (
	"fmt"
	"net/netip"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/linux/linkwatch"
	"github.com/kithnet/kith/internal/linux/nldump"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/overlay"
)

// When an address is guarded.
const (
	always       = "always"
	withoutTimer = "without the lease"
	never        = "never"
)

// clusterOf returns a cluster with one Node for each pod CIDR, oldest first. The first is the local node.
func clusterOf(cidrs ...string) Cluster {
	c := Cluster{Config: &config.Config{}, Bounds: overlay.PodCIDRBounds{Self: "n0"}}
	for i, cidr := range cidrs {
		granted := kithtest.Prefixes(cidr)
		c.Nodes = append(c.Nodes, overlay.Node{Name: fmt.Sprint("n", i), Created: time.Unix(int64(i), 0), RequestedPodCIDRs: granted, PodCIDRs: granted})
	}
	return c
}

func (c Cluster) within(podRange string) Cluster {
	c.Bounds.PodRanges = kithtest.Prefixes(podRange)
	return c
}

func (c Cluster) withProxy(podRange string) Cluster {
	c.ProxyRanges = kithtest.Prefixes(podRange)
	return c
}

func (c Cluster) withGateway(ip string) Cluster {
	c.Bounds.ReservedRanges = []overlay.ReservedRange{overlay.Reserve(netip.MustParseAddr(ip), "the gateway")}
	return c
}

func (c Cluster) withAPIServer(ip string) Cluster {
	c.APIServers = kithtest.Addrs(ip)
	return c
}

func (c Cluster) withRefused(cidr string) Cluster {
	c.Nodes = append(c.Nodes[:len(c.Nodes):len(c.Nodes)], overlay.Node{Name: "refused", RequestedPodCIDRs: kithtest.Prefixes(cidr)})
	return c
}

func whenGuarded(t *testing.T, tracker *Tracker, c Cluster, ip string) string {
	t.Helper()
	guard, err := tracker.GuardedAddresses(c)
	if err != nil {
		t.Fatal(err)
	}
	switch addr := netip.MustParseAddr(ip); {
	case supernet.AnyContains(guard.Ranges, addr):
		return always
	case supernet.AnyContains(guard.NextPodCIDRs, addr):
		return withoutTimer
	}
	return never
}

//kith:quick
func TestGuardFollowsTheAllocator(t *testing.T) {
	two := clusterOf("10.244.4.0/24", "10.244.5.0/24")
	home := clusterOf("192.168.0.0/24", "192.168.2.0/24").within("192.168.0.0/16")
	roomy, halfFull := two.within("10.244.0.0/20"), two.within("10.244.4.0/22")
	for _, tt := range []struct {
		name               string
		cluster            Cluster
		ip, want, commands string
	}{
		{name: "kube-proxy's range", cluster: two.withProxy("10.244.0.0/16"), ip: "10.244.200.5", want: always},
		{name: "kubeadm before kube-proxy", cluster: roomy.withProxy("10.244.0.0/16"), ip: "10.244.200.5", want: never},
		{name: "kube-proxy with a wrong range", cluster: two.withProxy("10.1.0.0/16"), ip: "10.1.0.5", want: never},
		{name: "kube-proxy with the node's CIDR", cluster: two.withProxy("10.244.4.0/24"), ip: "10.244.30.5", want: withoutTimer},
		{name: "kube-proxy with a home network", cluster: clusterOf("192.168.0.0/24").withProxy("192.168.0.0/16"), ip: "192.168.200.5", want: never},
		{name: "load balancer in the range", cluster: roomy.withAPIServer("10.244.9.9"), ip: "10.244.9.9", want: never},
		{name: "beside a load balancer", cluster: roomy.withAPIServer("10.244.9.9"), ip: "10.244.9.10", want: always},
		{name: "unknown range, next block", cluster: two, ip: "10.244.6.5", want: withoutTimer},
		{name: "unknown range, last next block", cluster: two, ip: "10.244.37.255", want: withoutTimer},
		{name: "unknown range, later block", cluster: two, ip: "10.244.38.0", want: never},
		{name: "unknown range, freed block", cluster: two, ip: "10.244.0.5", want: withoutTimer},
		{name: "unknown range above a gateway", cluster: two.withGateway("10.244.0.1"), ip: "10.244.0.5", want: never},
		{name: "unknown IPv6 range", cluster: clusterOf("fd00:0:0:1::/64"), ip: "fd00:0:0:2::5", want: withoutTimer},
		{name: "end of the address space", cluster: clusterOf("ffff:ffff:ffff:ffff::/64"), ip: "::1", want: never},
		{name: "load balancer in the next blocks", cluster: two.withAPIServer("10.244.9.9"), ip: "10.244.9.9", want: never},
		{name: "home range, next block", cluster: home, ip: "192.168.3.5", want: withoutTimer},
		{name: "home range, later block", cluster: home, ip: "192.168.178.5", want: never},
		{name: "home range, gateway", cluster: home.withGateway("192.168.1.1"), ip: "192.168.1.1", want: never},
		{name: "home range, attached network", cluster: home, ip: "192.168.1.5", want: never, commands: "address add 192.168.1.2/24 dev eth0"},
		{name: "home range, route for all of it", cluster: home, ip: "192.168.3.5", want: withoutTimer, commands: "route add 192.168.0.0/16 via 192.0.2.2"},
		{name: "after a roomy range", cluster: roomy, ip: "10.244.16.5", want: never},
		{name: "after a range that may soon grow", cluster: halfFull, ip: "10.244.8.5", want: withoutTimer},
		{name: "refused CIDR after a filling range", cluster: halfFull.withRefused("10.244.8.0/24"), ip: "10.244.8.5", want: always},
		{name: "refused CIDR in kube-proxy's range", cluster: roomy.withProxy("10.244.0.0/16").withRefused("10.244.99.0/24"), ip: "10.244.99.5", want: always},
		{name: "refused CIDR after a roomy range", cluster: roomy.withRefused("10.244.16.0/24"), ip: "10.244.16.5", want: never},
		{name: "refused CIDR elsewhere", cluster: halfFull.withRefused("10.1.0.0/24"), ip: "10.1.0.5", want: never},
		{name: "refused CIDR of another size", cluster: halfFull.withRefused("10.244.8.0/21"), ip: "10.244.8.5", want: withoutTimer},
		{name: "refused CIDR with a route", cluster: halfFull.withRefused("10.244.8.0/24"), ip: "10.244.8.5", want: never, commands: "route add 10.244.8.0/21 via 192.0.2.2"},
	} {
		kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
			runIP(t, nodeNetwork+tt.commands)
			if got := whenGuarded(t, new(Tracker), tt.cluster, tt.ip); got != tt.want {
				t.Errorf("%s: got %s guarded %s, want %s", tt.name, tt.ip, got, tt.want)
			}
		})
	}
}

func TestNextBlocksFollowADeletedNode(t *testing.T) {
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		var tracker Tracker
		whenGuarded(t, &tracker, clusterOf("10.244.0.0/24", "10.244.100.0/24"), "10.244.101.5")
		if got := whenGuarded(t, &tracker, clusterOf("10.244.0.0/24"), "10.244.101.5"); got != withoutTimer {
			t.Errorf("got the block after the deleted Node's guarded %s, want %s", got, withoutTimer)
		}
	})
}

func TestPodsAndNodesCauseNoDump(t *testing.T) {
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		runIP(t, nodeNetwork+"route add 10.244.9.0/24 via 192.0.2.2")
		var tracker Tracker
		whenGuarded(t, &tracker, clusterOf("10.244.0.0/24", "10.244.1.0/24"), "10.244.9.5")
		watcher, err := linkwatch.Open(unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_LINK)
		if err != nil {
			t.Fatal(err)
		}
		const lastRoute = "10.244.10.0/24"
		firstConcern := make(chan netip.Prefix, 64)
		go watcher.Run(t.Context(), func(m linkwatch.Message) bool {
			// The carrier of the node's own interface may come up late.
			if destination, _ := m.Destination(); tracker.IsRelevant(m) && m.LinkName() != "eth0" {
				firstConcern <- destination
			}
			return false
		})
		runIP(t, "link add kith-pod up type veth peer name peer\nroute add 10.244.0.5 dev kith-pod\nlink delete kith-pod\nroute add "+lastRoute+" via 192.0.2.2")
		if got := <-firstConcern; got.String() != lastRoute {
			t.Errorf("got a dump for a pod's notification (route %s), want none", got)
		}
		// Without RoutesChanged, only a dump reveals the last route.
		for _, c := range []Cluster{clusterOf("10.244.0.0/24", "10.244.1.0/24", "10.244.2.0/24"), clusterOf("10.244.0.0/24")} {
			if whenGuarded(t, &tracker, c, "10.244.10.5") != withoutTimer {
				t.Errorf("got a dump after the change to %d Nodes, want none", len(c.Nodes))
			}
		}
	})
}

func TestUnrelatedRoutesAreNotHeldInMemory(t *testing.T) {
	const routes, maxGrowth = 50_000, 16 << 20
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		var commands strings.Builder
		for i := range routes {
			fmt.Fprintf(&commands, "route add 100.64.%d.%d via 192.0.2.2\n", i>>8, i&0xff)
		}
		runIP(t, nodeNetwork+commands.String())
		debug.FreeOSMemory()
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		whenGuarded(t, new(Tracker), clusterOf("10.244.0.0/24").within("10.244.0.0/16"), "10.244.9.5")
		hops, err := nldump.RoutePerNextHop() // the source of the gateways in the bounds
		runtime.ReadMemStats(&after)
		isToGateway := func(r netlink.Route) bool { return r.Gw.String() == "192.0.2.2" }
		if err != nil || !slices.ContainsFunc(hops, isToGateway) {
			t.Errorf("got the routes %v and the error %v, want one through 192.0.2.2", hops, err)
		}
		if growth := int64(after.HeapSys-after.HeapReleased) - int64(before.HeapSys-before.HeapReleased); growth > maxGrowth {
			t.Errorf("got a heap that grew by %d MiB, want at most %d", growth>>20, maxGrowth>>20)
		}
	})
}
