package egress

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/conditions"
)

// clusterWithReports returns a cluster with one node per report, named a, b and so on. live names the live nodes.
func clusterWithReports(live string, reports ...string) (c Cluster) {
	for i, report := range reports {
		name := string(rune('a' + i))
		c.Nodes = append(c.Nodes, conditions.Node{Name: name, Report: conditions.Report{Gateways: report}, Live: strings.Contains(live, name)})
	}
	return c
}

func TestConditionsClaimOnlyWhatNodesReported(t *testing.T) {
	objects := Resolve([]EgressGateway{newObject("o", 0, "0.0.0.0/0", "a b", "192.0.2.10")})
	via := func(gateway string) string { return Report(objects, map[string]Path{"o": {Gateway: gateway}}) }
	failing := Report(objects, map[string]Path{"o": {Gateway: "a", Failure: "dead"}})
	for name, tt := range map[string]struct{ a, b, c, live, want string }{
		"healthy":                        {via("a"), via("a"), via("a"), "a b c", "a Accepted Enforced Available"},
		"after a recovery":               {via("a"), via("b"), via("b"), "a b c", "a,b Accepted Enforced Available"},
		"dead gateway":                   {via("a"), via("b"), via("b"), "b c", "b Accepted AgentDown Available"},
		"gateway's agent is down":        {via("a"), via("a"), via("a"), "b c", "a Accepted AgentDown AgentDown"},
		"older agent":                    {via("a"), via("a"), "", "a b c", "a Accepted Waiting Waiting"},
		"dead node with an old version":  {via("a"), via("a"), "0123456789abcdef:0", "a b", "a Accepted Waiting Available"},
		"gateway with an older agent":    {"", via("a"), via("a"), "b c", " Accepted Waiting NoGateway"},
		"one node reaches no gateway":    {via("a"), via("a"), failing, "a b c", "a Accepted Enforced NoGateway"},
		"index beyond the list of nodes": {via("a"), via("a"), digest(objects) + ":7", "a b c", "a Accepted Enforced NoGateway"},
		"truncated report":               {via("a"), via("a"), digest(objects) + ":", "a b c", "a Accepted Enforced Waiting"},
	} {
		s := Statuses(Rules{Objects: objects}, clusterWithReports(tt.live, tt.a, tt.b, tt.c))[0]
		if got := fmt.Sprint(s.Gateways, " ", s.Conditions[0].Reason, " ", s.Conditions[1].Reason, " ", s.Conditions[2].Reason); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func TestRejectedObjectHasNoTrueCondition(t *testing.T) {
	objects := Resolve([]EgressGateway{newObject("o", 0, "198.51.100.1/24", "a", "192.0.2.10")})
	for _, c := range Statuses(Rules{Objects: objects}, clusterWithReports("a", Report(objects, nil)))[0].Conditions {
		if c.Status != "False" {
			t.Errorf("got %+v, want False", c)
		}
	}
}

func TestAcceptedConditionNamesWhatIsIgnoredOrDropped(t *testing.T) {
	r := Rules{Objects: Resolve([]EgressGateway{newObject("o", 0, "10.244.1.0/24 ::/0", "a", "192.0.2.10")}), InternalCIDRs: InternalRanges(kithtest.Prefixes("10.244.0.0/16"))}
	got := acceptedCondition(r, r.Objects[0], PathOf(r.Objects[0], "", nil, nil)).Message
	for _, want := range []string{"no Node named a", "does not apply to 10.244.1.0/24", "IPv6 destinations is dropped"} {
		if !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestOnlyConnectionsWithTheWrongSourceAreStale(t *testing.T) {
	const selected, deselected, plain, remote = "10.244.1.5", "10.244.1.6", "10.244.1.7", "10.244.2.5"
	const node, address, server, direct = "172.18.0.2", "192.0.2.10", "198.51.100.1", "203.0.113.1"
	addr := netip.MustParseAddr
	for _, tt := range []struct {
		gateway, client, server, source string
		want                            bool
	}{
		{"b", selected, server, selected, false}, {"b", selected, server, node, true}, {"b", selected, server, address, true},
		{"a", selected, server, address, false}, {"a", selected, server, selected, true}, {"a", selected, server, "192.0.2.11", true},
		{"b", remote, server, address, false}, {"b", remote, server, "192.0.2.99", true},
		{"b", selected, "10.244.2.9", node, false}, {"b", selected, address, node, false},
		{"b", deselected, server, deselected, true}, {"b", deselected, server, address, true},
		{"b", deselected, server, node, false}, {"b", deselected, direct, deselected, false},
		{"b", plain, server, plain, false},
	} {
		check := ConnectionCheck{
			State: State{SelectedPods: map[netip.Addr][]int{addr(selected): {0}, addr(remote): {0}}, Rules: Rules{
				Node: "a", Objects: Resolve([]EgressGateway{newObject("o", 0, "0.0.0.0/0", "a b", address+" 192.0.2.11")}),
				LocalIPs: kithtest.Addrs(address), InternalCIDRs: InternalRanges(kithtest.Prefixes("10.244.0.0/16", node+"/32")),
			}},
			Gateways: map[string]string{"o": tt.gateway}, PodCIDRs: kithtest.Prefixes("10.244.1.0/24"), NodeIPs: kithtest.Addrs(node, address),
			NoMasquerade: kithtest.Prefixes("203.0.113.0/24"), FormerAddresses: kithtest.Addrs(address),
			WasSelected: func(pod, _ netip.Addr) bool { return pod == addr(deselected) },
		}
		if got := check.IsStale(Connection{Client: addr(tt.client), Server: addr(tt.server), Source: addr(tt.source)}); got != tt.want {
			t.Errorf("%+v: got %t", tt, got)
		}
	}
}
