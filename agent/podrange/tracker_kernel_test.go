//go:build kernel

package podrange

import (
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/linux/linkwatch"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/overlay"
)

const nodeNetwork = `link add eth0 up type veth peer name eth1
link set eth1 up
address add 192.0.2.1/24 dev eth0
route add default via 192.0.2.254
`

func runIP(t *testing.T, commands string) {
	t.Helper()
	cmd := exec.Command("ip", "-batch", "-")
	cmd.Stdin = strings.NewReader(commands + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", commands, err, out)
	}
}

func testNodes() []overlay.Node {
	return []overlay.Node{{
		Name:          "n1",
		InternalIPs:   kithtest.Addrs("192.0.2.1", "10.244.1.1"), // some kubelets also list the mesh IP
		UnverifiedIPs: kithtest.Addrs("10.244.88.1"), SecondaryIPs: kithtest.Addrs("10.244.88.2"),
		PodCIDRs: kithtest.Prefixes("10.244.1.0/24", "fd00:0:0:1::/64"),
	}}
}

func testBounds() overlay.PodCIDRBounds {
	return overlay.PodCIDRBounds{Self: "n1", PodRanges: kithtest.Prefixes("10.244.0.0/16", "192.168.0.0/16", "fd00::/56")}
}

func isGuarded(t *testing.T, tracker *Tracker, cfg config.Config, bounds overlay.PodCIDRBounds, ip string) bool {
	t.Helper()
	guard, err := tracker.GuardedAddresses(Cluster{Config: &cfg, Bounds: bounds, Nodes: testNodes()})
	if err != nil {
		t.Fatal(err)
	}
	return supernet.AnyContains(guard.Ranges, netip.MustParseAddr(ip))
}

//kith:quick
func TestOnlyAddressesWithoutSignsOfHostsAreGuarded(t *testing.T) {
	withGateway := testBounds()
	withGateway.ReservedRanges = []overlay.ReservedRange{overlay.Reserve(netip.MustParseAddr("10.244.200.1"), "the gateway")}
	for _, tt := range []struct {
		name, ip, commands string
		cfg                config.Config
		bounds             *overlay.PodCIDRBounds
		want               bool
	}{
		{name: "unused part", ip: "10.244.9.5", want: true},
		{name: "unused part with IPv6", ip: "fd00:0:0:9::5", want: true},
		{name: "outside the range", ip: "10.245.9.5"},
		{name: "a node's external IP", ip: "10.244.88.1"},
		{name: "a node's secondary IP", ip: "10.244.88.2"},
		{name: "unknown range", ip: "10.244.9.5", bounds: &overlay.PodCIDRBounds{}},
		{name: "range with the nodes", ip: "192.0.9.5", bounds: &overlay.PodCIDRBounds{PodRanges: kithtest.Prefixes("192.0.0.0/16")}},
		{name: "range with a gateway", ip: "10.244.9.5", bounds: &withGateway},
		{name: "home network under kubeadm's range", ip: "192.168.9.5"},
		{name: "home network under podCIDRs", ip: "192.168.9.5", cfg: config.Config{PodCIDRs: testBounds().PodRanges}, want: true},
		{name: "routed network", ip: "10.244.9.5", commands: "route add 10.244.8.0/22 via 192.0.2.2"},
		{name: "routed IPv6 network", ip: "fd00:0:0:9::5", commands: "route add fd00:0:0:9::/64 dev eth0"},
		{name: "beside a routed network", ip: "10.244.12.5", commands: "route add 10.244.8.0/22 via 192.0.2.2", want: true},
		{name: "attached network", ip: "10.244.9.5", commands: "address add 10.244.9.1/24 dev eth1"},
		{name: "host in a VPN's table", ip: "10.244.9.5", commands: "route add 10.244.9.5 dev eth1 table 52"},
		{name: "route for the whole range", ip: "10.244.9.5", commands: "route add 10.244.0.0/16 via 192.0.2.2", want: true},
		{name: "wider route", ip: "10.244.9.5", commands: "route add 10.0.0.0/8 dev eth0", want: true},
		{name: "unreachable route", ip: "10.244.9.5", commands: "route add unreachable 10.244.9.0/24", want: true},
		{name: "route in a Node's pod CIDR", ip: "10.244.1.5", commands: "route add 10.244.1.5 dev eth1", want: true},
		{name: "declared external network", ip: "10.244.9.5", cfg: config.Config{NonMasqueradeCIDRs: kithtest.Prefixes("10.244.9.0/24")}},
		{name: "wider declared network", ip: "10.244.9.5", cfg: config.Config{NonMasqueradeCIDRs: kithtest.Prefixes("10.0.0.0/8")}, want: true},
	} {
		bounds := testBounds()
		if tt.bounds != nil {
			bounds = *tt.bounds
		}
		kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
			runIP(t, nodeNetwork+tt.commands)
			if got := isGuarded(t, new(Tracker), tt.cfg, bounds, tt.ip); got != tt.want {
				t.Errorf("%s: got %s guarded: %t, want %t", tt.name, tt.ip, got, tt.want)
			}
		})
	}
}

func TestOnlySpecificRoutesCauseAnotherDump(t *testing.T) {
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		runIP(t, nodeNetwork)
		var tracker Tracker
		isGuarded(t, &tracker, config.Config{}, testBounds(), "10.244.9.5")
		watcher, err := linkwatch.Open(unix.RTNLGRP_IPV4_ROUTE)
		if err != nil {
			t.Fatal(err)
		}
		concerned := make(chan bool, 16)
		go watcher.Run(t.Context(), func(m linkwatch.Message) bool {
			concerned <- tracker.IsRelevant(m)
			return false
		})
		for _, step := range []struct {
			command                    string
			wantConcerned, wantGuarded bool
		}{
			{"route add 10.244.1.5 dev eth1", false, true},
			{"route add 198.51.100.0/24 dev eth1", false, true},
			{"route add 10.244.9.0/24 dev eth1", true, false},
			{"route delete default", false, false},
			{"route delete 10.244.9.0/24", true, true},
			{"route add 10.244.8.0/22 dev eth1 table 7953 protocol 75", false, true},
			{"route add 10.244.9.0/24 dev eth1", true, false},
			{"route replace unreachable 10.244.9.0/24", true, true},
		} {
			runIP(t, step.command)
			got := <-concerned
			if got {
				tracker.RoutesChanged()
			}
			if guarded := isGuarded(t, &tracker, config.Config{}, testBounds(), "10.244.9.5"); got != step.wantConcerned || guarded != step.wantGuarded {
				t.Errorf("%s: got concerned %t and guarded %t, want %t and %t", step.command, got, guarded, step.wantConcerned, step.wantGuarded)
			}
		}
	})
}

func TestNetworkIsNotGuardedOnceTheNodeThatOverlappedItIsDeleted(t *testing.T) {
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		runIP(t, nodeNetwork+"address add 10.244.9.1/24 dev eth1")
		var tracker Tracker
		overlapping := overlay.Node{Name: "n2", PodCIDRs: kithtest.Prefixes("10.244.9.0/24")}
		if _, err := tracker.GuardedAddresses(Cluster{Config: &config.Config{}, Bounds: testBounds(), Nodes: append(testNodes(), overlapping)}); err != nil {
			t.Fatal(err)
		}
		if isGuarded(t, &tracker, config.Config{}, testBounds(), "10.244.9.5") {
			t.Error("got the attached network guarded, want it reachable")
		}
	})
}
