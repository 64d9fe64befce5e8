package egress

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
)

func candidate(h Health, addresses ...string) Candidate {
	return Candidate{Health: h, Addresses: kithtest.Addrs(addresses...)}
}

func TestSelectKeepsAWorkingGateway(t *testing.T) {
	const first, second, six = "192.0.2.10", "192.0.2.11", "2001:db8::10"
	objects := Resolve([]EgressGateway{newObject("o", 0, "0.0.0.0/0 ::/0", "missing a b", first+" "+second+" "+six)})
	cordoned := func(c Candidate) Candidate { c.Cordoned = true; return c }
	withoutUplink := func(c Candidate) Candidate { c.Failures = c.Failures.With(objects[0], ProbeFailed); return c }
	for name, tt := range map[string]struct {
		a, b           Candidate
		previous, want string
	}{
		"order of preference":                  {candidate(Up, first), candidate(Up, second), "", "a"},
		"the first has not responded yet":      {candidate(Unknown, first), candidate(Up, second), "", "a"},
		"the first is dead":                    {candidate(Down, first), candidate(Up, second), "a", "b"},
		"the first has recovered":              {candidate(Up, first), candidate(Up, second), "b", "b"},
		"after a restart":                      {candidate(Up, first), candidate(Unknown, second), "b", "b"},
		"an unconfirmed node has more":         {candidate(Unknown, first, six), candidate(Up, second), "b", "b"},
		"a live node has more":                 {candidate(Up, first, six), candidate(Up, second), "b", "a"},
		"a floating IP has moved":              {candidate(Up), candidate(Up, first), "a", "b"},
		"its move is not advertised yet":       {candidate(Down, first), candidate(Up), "a", "b"},
		"all are dead":                         {candidate(Down, first, six), candidate(Down, second), "b", "b"},
		"the agent is down":                    {candidate(AgentDown, first), candidate(Up, second), "a", "b"},
		"only a node without an agent has one": {candidate(AgentDown, first), candidate(Up), "a", "a"},
		"a new address is not advertised yet":  {Candidate{Health: Up, Addresses: kithtest.Addrs(first), NodeIPs: kithtest.Addrs(six)}, candidate(Up, second, six), "a", "a"},
		"drained":                              {cordoned(candidate(Up, first)), candidate(Up, second), "a", "b"},
		"only a drained node has an address":   {cordoned(candidate(Up, first)), candidate(Up), "a", "a"},
		"the uplink is dead":                   {withoutUplink(candidate(Up, first)), cordoned(candidate(Up, second)), "a", "b"},
		"the probe target is dead":             {withoutUplink(candidate(Up, first)), withoutUplink(candidate(Up, second)), "b", "b"},
		"the previous one was removed":         {candidate(Up, first), candidate(Up, second), "c", "a"},
	} {
		candidates := map[string]Candidate{"a": tt.a, "b": tt.b, "c": candidate(Up, first)}
		if got := Select(objects, candidates, map[string]string{"o": tt.previous})["o"]; got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func TestNewerObjectCannotTakeAGatewayFromAnOlderOne(t *testing.T) {
	objects := Resolve([]EgressGateway{newObject("old", 1, "0.0.0.0/0", "a b", "192.0.2.10"), newObject("new", 0, "198.51.100.0/24", "a b", "192.0.2.11")})
	candidates := map[string]Candidate{"a": candidate(Up, "192.0.2.11"), "b": candidate(Up, "192.0.2.10")}
	selected := Select(objects, candidates, nil)
	if !maps.Equal(selected, map[string]string{"old": "b", "new": "b"}) {
		t.Fatalf("got %v, want b for both", selected)
	}
	if p := PathOf(objects[1], "b", candidates, kithtest.Prefixes("10.244.1.0/24")); !strings.Contains(p.Failure, "[192.0.2.11] on an interface; a has one, but the gateway is shared") {
		t.Errorf("got the path %+v for the newer object, want its missing address", p)
	}
}

// TestRoutesAreDisjointAndAvoidTheCluster also checks that a restart recovers the selection from the routes.
func TestRoutesAreDisjointAndAvoidTheCluster(t *testing.T) {
	internal := InternalRanges(kithtest.Prefixes("10.4.5.0/24", "10.9.0.7/32"))
	for seed := range testscale.Seeds(t, 300) {
		r := rand.New(rand.NewPCG(seed, 0))
		var objects []EgressGateway
		for i := range 1 + r.IntN(6) {
			cidr := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(r.IntN(16))}), 12+r.IntN(5)).Masked()
			objects = append(objects, newObject(fmt.Sprint(i), r.IntN(3), cidr.String(), []string{"a b", "b a", "c"}[r.IntN(3)], fmt.Sprint("192.0.2.", 1+r.IntN(2))))
		}
		objects = Resolve(objects)
		candidates := map[string]Candidate{}
		for _, node := range []string{"a", "b", "c"} {
			candidates[node] = candidate(Health(r.IntN(4)), fmt.Sprint("192.0.2.", 1+r.IntN(2)))
		}
		selected := Select(objects, candidates, nil)
		routes := Routes(objects, selected, internal)
		all := slices.Concat(append(slices.Collect(maps.Values(routes)), internal)...)
		for i, p := range all {
			if slices.ContainsFunc(all[:i], p.Overlaps) {
				t.Fatalf("seed %d: %s is in two of %v and %v", seed, p, routes, internal)
			}
		}
		if again := Select(objects, candidates, SelectionOf(objects, routes)); !maps.Equal(again, selected) {
			t.Fatalf("seed %d: got %v after a restart, want %v", seed, again, selected)
		}
	}
}

func TestLivenessFollowsPingsAndFallsBackToProbes(t *testing.T) {
	observations := map[rune]Observation{
		'+': {PingAnswered: true, ProbesAnswered: true},
		'r': {PingAnswered: true, ProbesUnansweredFor: 30 * time.Second}, // the agent restarts
		'a': {PingAnswered: true, ProbesUnansweredFor: 2 * time.Minute},
		'p': {ProbesAnswered: true},
		'-': {ProbesUnansweredFor: time.Second},
		'?': {},
	}
	for sequence, want := range map[string]Health{
		"": Unknown, "+": Up, "+ppp": Up, "+pppp": Down, "+ppp+ppp": Up, "+----+": Down, "+----++": Up, "+rrrrr": Up, "+a": AgentDown, "+a+": Up,
		"??????": Unknown, "???????": Down, "?????p": Up, "pppppppp": Up, "pppp-": Down, "+" + strings.Repeat("p", 15): Up,
	} {
		var l Liveness
		for _, r := range sequence {
			l.Observe(observations[r])
		}
		if l.Health != want {
			t.Errorf("%q: got %d, want %d", sequence, l.Health, want)
		}
	}
}

func TestPathHasOnlyTheSourcesThatWork(t *testing.T) {
	o := Resolve([]EgressGateway{newObject("o", 0, "0.0.0.0/0 ::/0", "a b", "192.0.2.10 2001:db8::10")})[0]
	candidates := map[string]Candidate{"a": candidate(Up, "192.0.2.10"), "b": candidate(Up, "2001:db8::10")}
	podCIDRs := kithtest.Prefixes("10.244.1.0/24", "fd00:1::/64")
	if p := PathOf(o, "a", candidates, podCIDRs); len(p.Sources) != 1 || !strings.Contains(p.Failure, "only IPv4 traffic passes; b has one, but both IP families") {
		t.Errorf("got %+v, want the IPv4 source and a failure for IPv6", p)
	}
	candidates["a"] = candidate(Down, "192.0.2.10", "2001:db8::10")
	if p := PathOf(o, "a", candidates, podCIDRs); len(p.Sources) != 0 || p.Failure == "" {
		t.Errorf("got %+v for a dead gateway, want a failure and no source", p)
	}
}

func TestUplinkChangesStateAfterThreeProbesInARow(t *testing.T) {
	var s ProbeState
	lost := os.ErrDeadlineExceeded
	for i, step := range []struct {
		probes     []error
		wantFailed bool
	}{
		{[]error{lost, lost, nil, lost, lost}, false},
		{[]error{lost}, true},
		{[]error{nil, nil, lost, nil, nil}, true},
		{[]error{nil}, false},
	} {
		for _, err := range step.probes {
			if s.Observe(err); s.Failed != step.wantFailed {
				t.Fatalf("step %d: got failed %t, want %t", i, s.Failed, step.wantFailed)
			}
		}
	}
}

func TestSwitchResetsOnlyTheConnectionsOfTheFormerGateway(t *testing.T) {
	pod, server := netip.MustParseAddr("10.244.1.5"), netip.MustParseAddr("198.51.100.7")
	older := Connection{Client: pod, Server: server, Source: pod, ClientPort: 40000}
	newer := Connection{Client: pod, Server: server, Source: pod, ClientPort: 40001}
	check := ConnectionCheck{
		State:    State{SelectedPods: map[netip.Addr][]int{pod: {0}}, Rules: Rules{Node: "self", Objects: Resolve([]EgressGateway{newObject("o", 0, "0.0.0.0/0", "a b", "192.0.2.10")})}},
		Gateways: map[string]string{"o": "b"}, PodCIDRs: kithtest.Prefixes("10.244.1.0/24"), BeforeSwitch: map[Connection]bool{older: true},
		FormerPath: func(_, _ netip.Addr) (string, netip.Addr) { return "a", netip.Addr{} },
	}
	if !check.IsStale(older) || check.IsStale(newer) {
		t.Errorf("got stale %t for the older connection and %t for the newer one, want only the older", check.IsStale(older), check.IsStale(newer))
	}
}
