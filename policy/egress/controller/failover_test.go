package controller

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/egress"
)

// probeOutage is a period in which a gateway's probes fail, in seconds. Its Node shows that period after a delay.
type probeOutage struct{ from, until, delay int }

// playOutages runs the outages of the gateways a and b for the given time, and returns the number of switches.
func (n *fakeNode) playOutages(a, b probeOutage, seconds int) uint64 {
	failuresAt := func(o probeOutage, second int) egress.Failures {
		if second < o.from || second >= o.until {
			return ""
		}
		return egress.Failures("").With(n.objects[0], egress.ProbeFailed)
	}
	n.change(func() {}, time.Minute)
	for second := range seconds {
		n.change(func() {
			for i, outage := range []probeOutage{a, b} {
				gateway := &n.nodes[i+1]
				gateway.EgressFailures = string(failuresAt(outage, second-outage.delay))
				if n.answers != nil {
					n.answers[gateway.Name] = failuresAt(outage, second)
				}
			}
		}, time.Second)
	}
	return n.controller.Status()[0].Switches
}

func TestOutageOfAProbeTargetCausesNoSwitch(t *testing.T) {
	for name, tt := range map[string]struct{ a, b probeOutage }{
		"a fails and recovers first":      {probeOutage{from: 0, until: 10}, probeOutage{from: 4, until: 14}},
		"a fails first and recovers last": {probeOutage{from: 0, until: 60}, probeOutage{from: 4, until: 56}},
		"b fails and recovers first":      {probeOutage{from: 4, until: 34}, probeOutage{from: 0, until: 30}},
		"only a notices":                  {probeOutage{from: 0, until: 8}, probeOutage{}},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newFakeNode()
			n.start(t)
			if got := n.playOutages(tt.a, tt.b, 120); got != 0 {
				t.Errorf("%s, with older agents: got %d switches, want none", name, got)
			}
		})
		for _, tt.a.delay = range []int{0, 2, 10, 40} {
			for _, tt.b.delay = range []int{0, 2, 10, 40} {
				synctest.Test(t, func(t *testing.T) {
					n := newFakeNode()
					n.answers = map[string]egress.Failures{}
					n.start(t)
					if got := n.playOutages(tt.a, tt.b, 120); got != 0 {
						t.Errorf("%s, %+v: got %d switches, want none", name, tt, got)
					}
				})
			}
		}
	}
}

func TestNodeLeavesAGatewayWhoseUplinkStaysDown(t *testing.T) {
	for _, responses := range []map[string]egress.Failures{nil, {}} {
		for _, b := range []probeOutage{{}, {from: 2, until: 30}} {
			synctest.Test(t, func(t *testing.T) {
				n := newFakeNode()
				n.answers = maps.Clone(responses)
				n.start(t)
				if got := n.playOutages(probeOutage{until: 1000}, b, b.until+12); got != 1 {
					t.Errorf("b has the outage %+v, agents answer: %t: got %d switches, want 1", b, responses != nil, got)
				}
			})
		}
	}
}

func TestFailedProbesDoNotDelayLeavingACordonedGateway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newFakeNode()
		n.start(t)
		n.playOutages(probeOutage{until: 1000}, probeOutage{}, 1)
		if got := n.change(func() { n.nodes[1].Unschedulable = true }, 0); got != "[b]" {
			t.Errorf("got the gateways %s, want b", got)
		}
	})
}

func TestAnnotationAppliesAgainWhenAGatewayStopsAnswering(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newFakeNode()
		n.answers = map[string]egress.Failures{}
		n.start(t)
		n.playOutages(probeOutage{until: 10, delay: 20}, probeOutage{}, 25)
		if got := n.change(func() { n.answers = nil }, time.Minute); got != "[b]" {
			t.Errorf("got the gateways %s, want b", got)
		}
	})
}

func TestFailedProbeIsForgottenWhenTheFloatingIPMovesAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newFakeNode()
		o := &n.objects[0]
		o.Nodes, o.Addresses = []string{"self", "a"}, kithtest.Addrs("192.0.2.1")
		o.ProbeTargets = []netip.AddrPort{netip.MustParseAddrPort("198.51.100.7:443")}
		n.interfaces, n.nodes[1].EgressAddresses = o.Addresses, ""
		n.start(t)
		n.change(func() {}, time.Minute)
		failures := n.controller.Failures()
		if failures.Of(*o) != egress.ProbeFailed {
			t.Fatalf("got the failures %q, want a failed probe", failures)
		}
		n.change(func() {
			n.nodes[0].EgressFailures = string(failures)
			n.interfaces, n.nodes[1].EgressAddresses = kithtest.Addrs("192.0.2.77"), "192.0.2.1"
		}, 0)
		n.controller.InterfacesChanged()
		n.change(func() {}, time.Minute)
		if got := n.controller.Failures(); got != "" {
			t.Errorf("got the failures %q, want none", got)
		}
	})
}

func TestFailedCleanupIsRetriedAndSparesNewConnections(t *testing.T) {
	pod, server := netip.MustParseAddr("10.244.0.5"), netip.MustParseAddr("198.51.100.7")
	connection := func(port int) egress.Connection {
		return egress.Connection{Client: pod, Source: pod, Server: server, ClientPort: uint16(port)}
	}
	for switches := 1; switches <= 3; switches++ {
		synctest.Test(t, func(t *testing.T) {
			n := newFakeNode()
			n.selected = map[netip.Addr][]int{pod: {0}}
			n.connections = []egress.Connection{connection(0)}
			n.start(t)
			n.change(func() { n.deleteErr = errors.New("no buffer space") }, time.Minute)
			for i := 1; i <= switches; i++ {
				n.change(func() { n.nodes[1].Unschedulable, n.nodes[2].Unschedulable = i%2 == 1, i%2 == 0 }, time.Minute)
				n.change(func() { n.connections = append(n.connections, connection(i)) }, time.Minute)
			}
			locked(n, func() int { n.deleteErr = nil; return 0 }) // no event follows
			time.Sleep(2 * time.Minute)
			got := locked(n, func() string { return fmt.Sprint(n.connections) })
			if want := fmt.Sprint([]egress.Connection{connection(switches)}); got != want {
				t.Errorf("after %d switches: got the connections %s, want %s", switches, got, want)
			}
		})
	}
}

func TestConnectionsAreResetOnceWhenTheirGatewayReboots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pod, server := netip.MustParseAddr("10.244.0.5"), netip.MustParseAddr("198.51.100.7")
		n := newFakeNode()
		n.selected = map[netip.Addr][]int{pod: {0}}
		gateway, standby := &n.nodes[1], &n.nodes[2]
		standby.BootID = "first"
		n.start(t)
		n.change(func() {}, time.Minute)
		for _, step := range []struct {
			name      string
			edit      func()
			wantReset bool
		}{
			{"the boot ID becomes known", func() { gateway.BootID = "first" }, false},
			{"the standby reboots", func() { standby.BootID = "second" }, false},
			{"the gateway reboots", func() { gateway.BootID = "second" }, true},
			{"nothing changes", func() {}, false},
		} {
			n.change(func() {
				n.connections = []egress.Connection{{Client: pod, Source: pod, Server: server}}
				step.edit()
			}, time.Minute)
			if got := locked(n, func() bool { return len(n.connections) == 0 }); got != step.wantReset {
				t.Errorf("%s: got a reset: %t, want %t", step.name, got, step.wantReset)
			}
		}
	})
}
