package overlay

import (
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestRouteMTUIsLoweredToPathMTU(t *testing.T) {
	want := mustCompute(t, testCluster(), claimsFor(testCluster()))
	mtus := func(m Mesh) []int {
		var out []int
		for _, r := range m.Routes {
			out = append(out, r.MTU)
		}
		return out
	}
	// want.Routes has the IPv4 routes to b and c, followed by their IPv6 routes.
	narrow := []Route{{CIDR: want.Routes[1].CIDR, MTU: 1300}, {CIDR: want.Routes[2].CIDR, MTU: 9000}, {CIDR: want.Routes[3].CIDR}}
	for _, test := range []struct {
		name     string
		pathMTUs map[string]int
		have     []Route
		want     []int
	}{
		{"no path MTU known", nil, nil, []int{1440, 1440, 1440, 1440}},
		{"one path has a lower MTU", map[string]int{"b": 1296}, nil, []int{1296, 1440, 1296, 1440}},
		{"path MTU above the route MTU", map[string]int{"b": 9000, "c": 1440}, nil, []int{1440, 1440, 1440, 1440}},
		{"path MTU below the minimum", map[string]int{"b": 1}, nil, []int{1440, 1440, 1440, 1440}},
		{"no such node", map[string]int{"x": 1296}, nil, []int{1440, 1440, 1440, 1440}},
		{"unprobed node keeps its existing route MTU", map[string]int{"b": 1296}, narrow, []int{1296, 1300, 1296, 1440}},
		{"probed MTU replaces the existing route MTU", map[string]int{"c": 1440}, narrow, []int{1440, 1440, 1440, 1440}},
	} {
		t.Run(test.name, func(t *testing.T) {
			before := mtus(want)
			if diff := cmp.Diff(test.want, mtus(want.ClampRouteMTUs(test.pathMTUs, test.have))); diff != "" {
				t.Errorf("MTUs (-want +got):\n%s", diff)
			}
			if diff := cmp.Diff(before, mtus(want)); diff != "" {
				t.Errorf("the mesh itself changed:\n%s", diff)
			}
		})
	}
}

func TestInnerMTUIsUnderlayMTUMinusTunnelOverhead(t *testing.T) {
	for _, test := range []struct {
		mtu      int
		endpoint string
		want     int
	}{
		{1500, "192.0.2.1:51820", 1440}, {1500, "[2001:db8::1]:51820", 1420}, {1499, "192.0.2.1:51820", 1439},
		{1280, "192.0.2.1:51820", 1216}, {1280, "[2001:db8::1]:51820", 1200}, {100, "192.0.2.1:51820", 576},
	} {
		if got := InnerMTU(test.mtu, netip.MustParseAddrPort(test.endpoint)); got != test.want {
			t.Errorf("%d to %s: %d, want %d", test.mtu, test.endpoint, got, test.want)
		}
	}
}

func TestRecreatePeerPlanCoversBothDevices(t *testing.T) {
	m := mustCompute(t, testCluster(), claimsFor(testCluster()))
	checkGoldenPlan(t, "peer-remade", m.RecreatePeerPlan("b").String())
	if plan := m.RecreatePeerPlan("x"); !plan.Empty() {
		t.Errorf("a node without a peer: %s", plan)
	}
}
