package engine

import (
	"log/slog"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/path"
)

func TestRestartingAgentIsNotReportedAsBlockedGossipPort(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(1000+second, 0) }
	nodes := []overlay.Node{{Name: "n2", EndpointIPs: kithtest.Addrs("192.0.2.2")}}
	for name, c := range map[string]struct {
		responsive time.Time
		failure    overlay.DialFailure
		want       int
	}{
		"healthy":       {at(0), overlay.DialFailure{}, 0},
		"blocked":       {at(0), overlay.DialFailure{First: at(10), Last: at(20)}, 1},
		"just stopped":  {at(0), overlay.DialFailure{First: at(10), Last: at(16)}, 0},
		"stopped":       {time.Time{}, overlay.DialFailure{First: at(10), Last: at(60)}, 0},
		"just returned": {at(58), overlay.DialFailure{First: at(10), Last: at(60)}, 0},
	} {
		failures := map[netip.Addr]overlay.DialFailure{nodes[0].EndpointIPs[0]: c.failure}
		if got := BlockedGossip(nodes, []path.Path{{Node: "n2", ResponsiveSince: c.responsive}}, failures, 7950); len(got) != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

type fakeRoutes struct {
	changed  chan struct{}
	conflict atomic.Bool
	checks   atomic.Int32
	selector string
}

func (f *fakeRoutes) Changed() <-chan struct{} { return f.changed }

func (f *fakeRoutes) Conflicts(m overlay.Mesh) ([]overlay.RouteConflict, error) {
	if f.checks.Add(1); !f.conflict.Load() {
		return nil, nil
	}
	return []overlay.RouteConflict{{Rule: 5270, Table: 52, Route: "10.0.0.0/8 dev vpn0", CIDRs: m.LocalPodCIDRs, Selector: f.selector}}, nil
}

func TestRouteMonitorChecksOnlyAfterChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		routes, reconciled := &fakeRoutes{changed: make(chan struct{})}, make(chan struct{})
		m := &RouteMonitor{Log: slog.New(slog.DiscardHandler), StateChanged: reconciled, State: func() State {
			return State{Up: true, Mesh: overlay.Mesh{LocalPodCIDRs: kithtest.Prefixes("10.244.1.0/24")}}
		}}
		go m.Run(t.Context(), routes)
		for range 3 {
			reconciled <- struct{}{}
			time.Sleep(time.Hour)
		}
		if n := routes.checks.Load(); n != 1 {
			t.Errorf("got %d checks without a route change, want 1", n)
		}
		routes.conflict.Store(true)
		routes.changed <- struct{}{}
		time.Sleep(2 * time.Second)
		if got := m.Problems(); len(got) != 1 || !strings.Contains(got[0].Remedy, "lookup main priority 5269") {
			t.Errorf("after the event: %v", got)
		}
		routes.conflict.Store(false)
		time.Sleep(5 * time.Second)
		if got := m.Problems(); len(got) != 0 {
			t.Errorf("after the route vanished without an event: %v", got)
		}
	})
}

func TestConflictForMarkIsReportedOnlyWhilePacketsAreMisrouted(t *testing.T) {
	type step struct {
		misrouted bool // since the previous step
		want      int
	}
	for name, steps := range map[string][]step{
		"drops before the first read": {{true, 1}, {false, 1}, {false, 0}},
		"drops only before the rule":  {{false, 0}, {true, 1}},
	} {
		synctest.Test(t, func(t *testing.T) {
			routes, misrouted := &fakeRoutes{selector: "fwmark 0x100"}, new(atomic.Bool)
			routes.conflict.Store(true)
			misrouted.Store(true)
			m := &RouteMonitor{Log: slog.New(slog.DiscardHandler), HasMisroutedPackets: func() bool { return misrouted.Swap(false) }, State: func() State {
				return State{Up: true, Mesh: overlay.Mesh{LocalPodCIDRs: kithtest.Prefixes("10.244.1.0/24")}}
			}}
			go m.Run(t.Context(), routes)
			for i, step := range steps {
				time.Sleep(40 * time.Second)
				if step.misrouted {
					misrouted.Store(true)
				}
				if got := m.Problems(); len(got) != step.want {
					t.Errorf("%s, step %d: got %v, want %d problems", name, i, got, step.want)
				}
			}
			if n := routes.checks.Load(); n != 1 {
				t.Errorf("%s: got %d checks without a route change, want 1", name, n)
			}
		})
	}
}
