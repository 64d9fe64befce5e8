package engine

import (
	"errors"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/path"
)

// TestPlanAppliesProbeResults checks that a probed path MTU is set on the route, and that a stalled peer is recreated.
func TestPlanAppliesProbeResults(t *testing.T) {
	f := newFakeInputs()
	f.nodes = testNodes
	f.mtus = map[string]int{"n2": 1296}
	m := newTestEngine(f)
	for _, f.stalledPeers = range [][]string{nil, {"n2"}} {
		if err := m.reconcile(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if got := f.plans[0]; !strings.Contains(got, "route set 10.244.2.0/24 src 10.244.1.1 mtu 1296\n") || strings.Contains(got, "peer remove") {
		t.Errorf("first plan:\n%s", got)
	}
	if got := f.plans[1]; !strings.Contains(got, "peer remove") {
		t.Errorf("plan with a stuck peer:\n%s", got)
	}
}

// TestProbeTargetsUseSharedFamilyAndRouteMTU checks that only peers with an IP family in common are probed, that the
// route's MTU is the limit, and that the kernel's cached path MTU is only a hint.
func TestProbeTargetsUseSharedFamilyAndRouteMTU(t *testing.T) {
	nodes := append(testNodes[:2:2],
		overlay.Node{Name: "n3", PodCIDRs: kithtest.Prefixes("fd00:3::/64"), InternalIPs: kithtest.Addrs("192.0.2.3")},
		overlay.Node{Name: "n4", PodCIDRs: kithtest.Prefixes("10.244.4.0/24"), InternalIPs: kithtest.Addrs("192.0.2.4")})
	local := newTestEngine(newFakeInputs()).Local
	mesh, _ := overlay.Compute(local, nodes, fakeClaims{}.SetNodes(nodes[:3]), nil)
	endpoint := netip.MustParseAddrPort("192.0.2.2:51820")
	peers := []overlay.PeerStatus{{Key: claim.Key{2}, Endpoint: endpoint, ReceivedBytes: 7, LastHandshake: time.Now()}, {Lane: 1, Key: claim.Key{12}, ReceivedBytes: 10}}
	got := indexPeers(mesh, peers, overlay.Member{Name: "n2", Alive: true}, overlay.Member{Name: "n3"}).probeTargets(func(got netip.AddrPort) (int, int, error) {
		if got != endpoint {
			t.Errorf("looked up the MTU of unexpected endpoint %s", got)
		}
		return 9000, 1300, nil
	}, nil)
	want := []path.Destination{
		{Target: path.Target{Name: "n2", MaxMTU: 1440, CachedMTU: 1232, ReceivedBytes: 17, Alive: true, Sessions: [claim.Lanes]path.LaneSession{path.LaneUp}}, Address: kithtest.Addrs("10.244.2.1")[0]},
		{Target: path.Target{Name: "n3", MaxMTU: 1440, NoSession: true}, Address: kithtest.Addrs("fd00:3::1")[0]},
	}
	if diff := cmp.Diff(want, got, cmpopts.EquateComparable(netip.Addr{})); diff != "" {
		t.Errorf("targets (-want +got):\n%s", diff)
	}
}

// TestConfirmedPathMTUHasUnderlayIPAndOuterPacketSize checks that a confirmed path MTU has the peer's underlay IP and
// the size of the encapsulated probe, and that stale results and unexpected endpoints confirm nothing.
func TestConfirmedPathMTUHasUnderlayIPAndOuterPacketSize(t *testing.T) {
	nodes := testNodes[:2:2]
	local := newTestEngine(newFakeInputs()).Local
	mesh, _ := overlay.Compute(local, nodes, fakeClaims{}.SetNodes(nodes), nil)
	at := func(lane0, lane1 string) []overlay.PeerStatus {
		peers := []overlay.PeerStatus{{Key: mesh.Lanes[0].Peers[0].Key}, {Lane: 1, Key: mesh.Lanes[1].Peers[0].Key}}
		for i, text := range []string{lane0, lane1} {
			if text != "" {
				peers[i].Endpoint = netip.MustParseAddrPort(text)
			}
		}
		return peers
	}
	now := time.Unix(1e9, 0)
	name := mesh.Lanes[0].Peers[0].Name
	device := mesh.Lanes[0].MTU
	for what, c := range map[string]struct {
		peers        []overlay.PeerStatus
		size         int
		age          time.Duration
		want         []ConfirmedMTU
		nodeEndpoint string
	}{
		"full size":                           {at("192.0.2.2:51820", "192.0.2.2:51821"), device, 0, []ConfirmedMTU{{Address: kithtest.Addrs("192.0.2.2")[0], Size: uint16(device + 60)}}, ""},
		"padded":                              {at("192.0.2.2:51820", "192.0.2.2:51821"), 1281, 0, []ConfirmedMTU{{Address: kithtest.Addrs("192.0.2.2")[0], Size: 1296 + 60}}, ""},
		"over IPv6":                           {at("[2001:db8::2]:51820", ""), 1296, 0, []ConfirmedMTU{{Address: kithtest.Addrs("2001:db8::2")[0], Size: 1296 + 80}}, "[2001:db8::2]:51820"},
		"mapped":                              {at("[::ffff:192.0.2.2]:51820", ""), 1296, 0, []ConfirmedMTU{{Address: kithtest.Addrs("192.0.2.2")[0], Size: 1296 + 60}}, ""},
		"old":                                 {at("192.0.2.2:51820", "192.0.2.2:51821"), device, confirmationTTL, nil, ""},
		"nothing confirmed":                   {at("192.0.2.2:51820", "192.0.2.2:51821"), 0, 0, nil, ""},
		"no endpoint":                         {at("", ""), device, 0, nil, ""},
		"devices have different endpoint IPs": {at("192.0.2.2:51820", "192.0.2.7:51821"), device, 0, nil, ""},
		"endpoint only on the second device":  {at("", "192.0.2.2:51821"), 1296, 0, []ConfirmedMTU{{Address: kithtest.Addrs("192.0.2.2")[0], Size: 1296 + 60}}, ""},
		"size overflows uint16":               {at("192.0.2.2:51820", ""), 65535, 0, []ConfirmedMTU{{Address: kithtest.Addrs("192.0.2.2")[0], Size: 65535}}, ""},
		"endpoint is another host":            {at("198.51.100.7:51820", "198.51.100.7:51821"), device, 0, nil, ""},
	} {
		paths := []path.Path{{Node: name, MTU: device, ConfirmedMTU: c.size, ConfirmedAt: now.Add(-c.age)}, {Node: "unknown", ConfirmedMTU: device, ConfirmedAt: now}}
		var e pmtuEvidence
		for i := range mesh.Lanes {
			mesh.Lanes[i].Peers[0].Endpoint = netip.MustParseAddrPort("192.0.2.2:51820")
			if c.nodeEndpoint != "" {
				mesh.Lanes[i].Peers[0].Endpoint = netip.MustParseAddrPort(c.nodeEndpoint)
			}
		}
		got := e.confirmedUnderlayMTUs(indexPeers(mesh, c.peers), paths, now)
		if diff := cmp.Diff(c.want, got, cmpopts.EquateComparable(netip.Addr{})); diff != "" {
			t.Errorf("%s (-want +got):\n%s", what, diff)
		}
	}
}

// TestDroppedICMPErrorTriggersReprobe checks that when an ICMP drop counter increases, every path that shares the
// counter is marked for another probe. The first reading, a counter reset and a failed read mark no path.
func TestDroppedICMPErrorTriggersReprobe(t *testing.T) {
	type counterKey struct { // confirmed path MTUs with the same IP family and size share a drop counter
		is4  bool
		size uint16
	}
	counterKeyOf := func(p ConfirmedMTU) counterKey { return counterKey{p.Address.Is4(), p.Size} }
	counts := map[counterKey]uint64{}
	failing := errors.New("cannot count")
	var countErr error
	count := func(all []ConfirmedMTU) (map[ConfirmedMTU]uint64, error) {
		out := map[ConfirmedMTU]uint64{}
		for _, p := range all {
			out[p] = counts[counterKeyOf(p)]
		}
		return out, countErr
	}
	poll := func(e *pmtuEvidence) (out []string) {
		t.Helper()
		contradicted, err := e.contradictedAddresses(count)
		if !errors.Is(err, countErr) {
			t.Errorf("got unexpected error %v", err)
		}
		for _, p := range e.confirmedMTUs {
			if contradicted[p.Address] {
				out = append(out, p.Address.String())
			}
		}
		return out
	}
	e := pmtuEvidence{confirmedMTUs: []ConfirmedMTU{
		{Address: kithtest.Addrs("192.0.2.2")[0], Size: 1500}, {Address: kithtest.Addrs("192.0.2.3")[0], Size: 1500}, {Address: kithtest.Addrs("192.0.2.4")[0], Size: 1400},
		{Address: kithtest.Addrs("2001:db8::2")[0], Size: 1500},
	}}
	counts[counterKeyOf(e.confirmedMTUs[0])] = 7
	for n, want := range []string{"", "", "192.0.2.2 192.0.2.3", "", "", "192.0.2.2 192.0.2.3 2001:db8::2", ""} {
		countErr = nil
		switch n {
		case 2, 5:
			counts[counterKeyOf(e.confirmedMTUs[0])]++
			counts[counterKeyOf(e.confirmedMTUs[3])] += uint64(n / 5)
		case 3: // the nftables chain was recreated
			counts[counterKeyOf(e.confirmedMTUs[0])] = 0
		case 4:
			countErr = failing
		}
		if got := strings.Join(poll(&e), " "); got != want {
			t.Errorf("poll %d: got contradicted IPs %q, want %q", n, got, want)
		}
	}
}

// TestReprobeMatchesPeerEndpointOnEitherDevice checks that a node is marked for another probe if its endpoint on either
// WireGuard device has the given IP.
func TestReprobeMatchesPeerEndpointOnEitherDevice(t *testing.T) {
	nodes := testNodes[:2:2]
	mesh, _ := overlay.Compute(newTestEngine(newFakeInputs()).Local, nodes, fakeClaims{}.SetNodes(nodes), nil)
	peers := []overlay.PeerStatus{{Key: mesh.Lanes[0].Peers[0].Key}, {Lane: 1, Key: mesh.Lanes[1].Peers[0].Key, Endpoint: netip.MustParseAddrPort("[::ffff:192.0.2.2]:51821")}}
	underlayMTU := func(netip.AddrPort) (int, int, error) { return 1500, 1500, nil }
	for ip, want := range map[string]bool{"192.0.2.2": true, "192.0.2.3": false} {
		got := indexPeers(mesh, peers).probeTargets(underlayMTU, map[netip.Addr]bool{kithtest.Addrs(ip)[0]: true})
		if got[0].MTUContradicted != want {
			t.Errorf("contradicted %s: got targets %+v", ip, got)
		}
	}
}

func indexPeers(mesh overlay.Mesh, peers []overlay.PeerStatus, members ...overlay.Member) *peerIndex {
	var x peerIndex
	x.update(mesh, peers, members, time.Now())
	return &x
}

// TestPeerIndexKeepsNothingFromThePreviousUpdate checks that reused storage does not revive a session or a member.
func TestPeerIndexKeepsNothingFromThePreviousUpdate(t *testing.T) {
	nodes := testNodes[:2:2]
	mesh, _ := overlay.Compute(newTestEngine(newFakeInputs()).Local, nodes, fakeClaims{}.SetNodes(nodes), nil)
	session := []overlay.PeerStatus{{Key: mesh.Lanes[0].Peers[0].Key, ReceivedBytes: 7, LastHandshake: time.Now()}}
	reused := indexPeers(mesh, session, overlay.Member{Name: "n2", Alive: true})
	reused.update(mesh, nil, nil, time.Now())
	if got, want := reused.peers, indexPeers(mesh, nil).peers; len(got) != 1 || got[0] != want[0] {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// TestConfirmedMTUExpiresUnlessRenewed checks that the full MTU is assumed until the first probes complete. It also
// checks that a confirmed MTU expires quickly if the peer responds but no probe confirms the MTU again, and slowly if
// the peer is unresponsive.
func TestConfirmedMTUExpiresUnlessRenewed(t *testing.T) {
	start := time.Unix(1e9, 0)
	after := func(d time.Duration) time.Time { return start.Add(d) }
	for what, c := range map[string]struct {
		path path.Path
		now  time.Duration
		want int
	}{
		"no response yet": {path.Path{}, 0, 1440},
		"no response, just within the grace period": {path.Path{UnresponsiveSince: after(time.Second)}, initialProbeGrace - 1, 1440},
		"no response after the grace period":        {path.Path{}, initialProbeGrace, 0},
		"found only by fragmentable probes":         {path.Path{MTU: 1440}, 0, 0},
		"lower MTU confirmed":                       {path.Path{MTU: 1296, ConfirmedMTU: 1296, ConfirmedAt: start}, time.Second, 1296},
		"fresh":                                     {path.Path{MTU: 1440, ConfirmedMTU: 1440, ConfirmedAt: start}, confirmationTTL - 1, 1440},
		"responsive but not renewed":                {path.Path{MTU: 1440, ConfirmedMTU: 1440, ConfirmedAt: start}, confirmationTTL, 0},
		"unresponsive":                              {path.Path{MTU: 1440, ConfirmedMTU: 1440, ConfirmedAt: start, UnresponsiveSince: after(time.Second)}, confirmationTTL + unresponsiveConfirmationTTL/2, 1440},
		"unresponsive for too long":                 {path.Path{MTU: 1440, ConfirmedMTU: 1440, ConfirmedAt: start, UnresponsiveSince: after(time.Second)}, time.Second + unresponsiveConfirmationTTL, 0},
		"unresponsive after expiry":                 {path.Path{MTU: 1440, ConfirmedMTU: 1440, ConfirmedAt: start, UnresponsiveSince: after(time.Hour)}, time.Hour, 0},
	} {
		if got := confirmedMTU(c.path, 1440, start, after(c.now)); got != c.want {
			t.Errorf("%s: got confirmed MTU %d, want %d", what, got, c.want)
		}
	}
}

// TestProbeGracePeriodRestartsOnlyAfterNodeIsRemoved checks that a node's initial grace period restarts only if the
// node disappears and returns.
func TestProbeGracePeriodRestartsOnlyAfterNodeIsRemoved(t *testing.T) {
	var e pmtuEvidence
	start := time.Unix(1e9, 0)
	e.updateFirstSeen([]path.Path{{Node: "a"}}, start)
	e.updateFirstSeen([]path.Path{{Node: "a"}, {Node: "b"}}, start.Add(initialProbeGrace))
	if !e.firstSeen["a"].Equal(start) || !e.firstSeen["b"].Equal(start.Add(initialProbeGrace)) {
		t.Errorf("got unexpected first-seen times %v", e.firstSeen)
	}
	e.updateFirstSeen([]path.Path{{Node: "b"}}, start.Add(2*initialProbeGrace))
	e.updateFirstSeen([]path.Path{{Node: "a"}, {Node: "b"}}, start.Add(3*initialProbeGrace))
	if !e.firstSeen["a"].Equal(start.Add(3*initialProbeGrace)) || !e.firstSeen["b"].Equal(start.Add(initialProbeGrace)) {
		t.Errorf("got unexpected first-seen times %v", e.firstSeen)
	}
}

// TestReprobesAreLimitedPerPollButReachAllPaths checks that one poll marks at most maxReprobesPerPoll paths for another
// probe, and that later polls mark the rest.
func TestReprobesAreLimitedPerPollButReachAllPaths(t *testing.T) {
	e, n := pmtuEvidence{}, uint64(0)
	for i := range 200 {
		e.confirmedMTUs = append(e.confirmedMTUs, ConfirmedMTU{Address: netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}), Size: 1500})
	}
	count := func(all []ConfirmedMTU) (map[ConfirmedMTU]uint64, error) {
		n++
		out := map[ConfirmedMTU]uint64{}
		for _, p := range all {
			out[p] = n
		}
		return out, nil
	}
	all := map[netip.Addr]bool{}
	for range 5 {
		marked, err := e.contradictedAddresses(count)
		if err != nil || len(marked) > maxReprobesPerPoll {
			t.Errorf("got %d contradicted IPs in one poll and error %v, want at most maxReprobesPerPoll", len(marked), err)
		}
		maps.Copy(all, marked)
	}
	if len(all) != len(e.confirmedMTUs) {
		t.Errorf("%d of %d IPs were marked, want all", len(all), len(e.confirmedMTUs))
	}
}

// TestPathMTUsFromBeforeRestartAreKeptUntilProbesComplete checks that the path MTUs that the previous agent confirmed
// are kept for initialProbeGrace after a restart.
func TestPathMTUsFromBeforeRestartAreKeptUntilProbesComplete(t *testing.T) {
	proof := func(addr string, size uint16) ConfirmedMTU {
		return ConfirmedMTU{Address: netip.MustParseAddr(addr), Size: size}
	}
	before := []ConfirmedMTU{proof("192.0.2.2", 1500), proof("192.0.2.3", 1400), proof("2001:db8::4", 1500)}
	start := time.Now()
	e := pmtuEvidence{inheritedMTUs: before, agentStart: start}
	for _, tt := range []struct {
		name    string
		current []ConfirmedMTU
		after   time.Duration
		want    []ConfirmedMTU
	}{
		{"nothing is known yet", nil, time.Second, before},
		{"the full MTU is only assumed", []ConfirmedMTU{proof("192.0.2.3", 1500)}, time.Second, before},
		{"a lower MTU is confirmed", []ConfirmedMTU{proof("192.0.2.2", 1300)}, time.Second, []ConfirmedMTU{proof("192.0.2.2", 1300), before[1], before[2]}},
		{"another node", []ConfirmedMTU{proof("192.0.2.1", 1500)}, time.Second, append([]ConfirmedMTU{proof("192.0.2.1", 1500)}, before...)},
		{"after the grace period", []ConfirmedMTU{proof("192.0.2.3", 1500)}, initialProbeGrace, []ConfirmedMTU{proof("192.0.2.3", 1500)}},
	} {
		if got := e.mergeInherited(tt.current, start.Add(tt.after)); !slices.Equal(got, tt.want) {
			t.Errorf("%s: %v, want %v", tt.name, got, tt.want)
		}
	}
}
