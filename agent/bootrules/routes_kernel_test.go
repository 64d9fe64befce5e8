//go:build kernel

package bootrules

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/linux/linkwatch"
)

func (n testNode) hidesGateway(r *testReconciler, podCIDRs ...string) (hides bool) {
	kithtest.InNamespace(n.t, n.ns, func() { hides = r.routes.hidesGatewayOf(kithtest.Prefixes(podCIDRs...)) })
	return hides
}

func TestOnlyARelevantRouteCausesADump(t *testing.T) {
	podCIDRs := []string{"10.244.1.0/24", "fd00:0:0:1::/64"}
	for route, want := range map[string]struct{ isRelevant, hides bool }{
		"replace 0.0.0.0/0 via inet6 fe80::1 dev eth0":                                         {true, true},
		"add 10.0.0.0/8 nexthop via inet6 fe80::1 dev eth0 nexthop via inet6 fe80::2 dev eth0": {true, true},
		"add 10.244.0.0/20 dev eth0":                                                           {true, true},
		"add fd00::/56 dev eth0":                                                               {true, true},
		"add 10.244.16.0/20 dev eth0":                                                          {true, false}, // for a later node
		"add 10.244.1.5/32 dev eth0":                                                           {},
		"add 10.244.2.0/24 dev eth0":                                                           {},
		"add 10.0.0.0/8 via 192.0.2.254":                                                       {},
		"add 198.18.0.0/15 nexthop via 192.0.2.253 nexthop via 192.0.2.254":                    {},
	} {
		n, r := newRoutedNode(t), newTestReconciler(t)
		if n.hidesGateway(r, podCIDRs...) {
			t.Fatal("got a hidden gateway before the change, want none")
		}
		var watcher *linkwatch.Watcher
		var err error
		kithtest.InNamespace(t, n.ns, func() { watcher, err = linkwatch.Open(unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE) })
		must(t, err)
		const last = "203.0.113.1/32"
		n.ip("route " + route + "\nroute add " + last + " dev eth0")
		isRelevant, result := false, make(chan bool, 1)
		go watcher.Run(t.Context(), func(m linkwatch.Message) bool {
			isRelevant = isRelevant || r.IsRelevantRoute(m)
			if destination, _ := m.Destination(); destination.String() == last {
				result <- isRelevant
			}
			return false
		})
		if got := <-result; got != want.isRelevant {
			t.Errorf("%s: got relevant %t, want %t", route, got, want.isRelevant)
		}
		if n.hidesGateway(r, podCIDRs...) {
			t.Errorf("%s: the routes were read again without a notification", route)
		}
		if r.RoutesChanged(); n.hidesGateway(r, podCIDRs...) != want.hides {
			t.Errorf("%s: got a hidden gateway %t, want %t", route, !want.hides, want.hides)
		}
	}
}

func TestUnrelatedRoutesAreNotKept(t *testing.T) {
	n, r := newRoutedNode(t), newTestReconciler(t)
	var commands strings.Builder
	for i := range 5000 {
		fmt.Fprintf(&commands, "route add 100.%d.%d.0/24 dev eth0\n", 64+i/256, i%256)
	}
	n.ip(commands.String() + "route add 10.244.16.0/20 dev eth0")
	if n.hidesGateway(r, "10.244.1.0/24") || len(r.routes.onLink) != 1 {
		t.Fatalf("got %d routes in memory, want only the /20, and no hidden gateway", len(r.routes.onLink))
	}
	if !n.hidesGateway(r, "10.244.1.0/24", "10.244.17.0/24") {
		t.Error("got no hidden gateway for a later node in the /20, want one")
	}
	if other := newTestReconciler(t); n.hidesGateway(other, "10.244.1.0/24") || !n.hidesGateway(other, "100.64.0.0/26") {
		t.Error("want a hidden gateway only once a node has a pod CIDR within a /24")
	}
}
