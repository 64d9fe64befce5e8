package sim_test

import (
	"net/netip"
	"reflect"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/internal/fastpath"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/sim"
)

const stampMask = fastpath.Mask(0xfe000000)

// packetCost is what one packet between pods passes on both nodes, together with the WireGuard packet that carries it.
type packetCost struct{ rules, baseChains int }

// crossNodeCost returns the cost of a packet whose connection is in the given state. Node one plays both roles. NAT
// chains count only for the first packet of a connection, because the kernel skips them for all others.
func crossNodeCost(t *testing.T, family int, state ruleset.CTState, mark uint32, tables []ruleset.Ruleset) (cost packetCost) {
	addrs := [][]string{{"10.244.1.5", "10.244.2.5", "192.0.2.1", "192.0.2.2"}, {"fd00:1::5", "fd00:1:2::5", "2001:db8::1", "2001:db8::2"}}
	a := kithtest.Addrs(addrs[family]...)
	for _, leg := range []struct {
		in, out  string
		from, to int
		hooks    []string
	}{
		{openVeth, "kith0", 0, 1, []string{"prerouting", "forward", "postrouting"}},
		{"", "eth0", 2, 3, []string{"output", "postrouting"}},
		{"eth0", "", 3, 2, []string{"prerouting", "input"}},
		{"kith0", openVeth, 1, 0, []string{"prerouting", "forward", "postrouting"}},
	} {
		p := sim.Packet{In: leg.in, Out: leg.out, Source: a[leg.from], Destination: a[leg.to], Protocol: 17, Ports: &sim.Ports{Source: wireGuardPort, Destination: wireGuardPort}}
		p.Conn = sim.Conn{State: ruleset.StateEstablished, ClientIP: p.Source, ServerIP: p.Destination, Dialed: p.Destination, DialedPort: wireGuardPort}
		if len(leg.hooks) == 3 {
			p.Protocol, p.Ports = 6, &sim.Ports{Source: 40000, Destination: 80}
			p.TCPFlags = map[ruleset.CTState]uint8{ruleset.StateNew: 2, ruleset.StateEstablished: 16}[state]
			p.Conn.State, p.Conn.Mark = state, mark
		}
		if leg.in != "kith0" {
			p.EtherSource = &podMAC
		}
		passes := func(hook *ruleset.Hook) bool {
			return hook == nil || hook.Type != "nat" || p.Conn.State == ruleset.StateNew
		}
		for _, table := range tables {
			counted := observe(table, func(chain, event string, _ ruleset.Rule) {
				if event == "evaluated" && passes(table.Chains[chain].Hook) {
					cost.rules++
				}
			})
			for _, hook := range leg.hooks {
				if got, err := sim.EvaluateHook(counted, hook, p); err != nil || got.Dropped {
					t.Fatalf("%s of %+v: got %+v and %v, want the packet to pass", hook, p, got, err)
				}
				for _, c := range counted.BaseChains() {
					if c.Hook.Name == hook && passes(c.Hook) {
						cost.baseChains++
					}
				}
			}
		}
	}
	return cost
}

// budgetCluster is a cluster in which the pods of two nodes may connect, with the settings that affect their packets.
type budgetCluster struct {
	compiletest.Input
	rateLimit  uint32
	firewall   bool
	evaluation bool // policies evaluate every packet, as without the fast path
}

func newBudgetCluster() budgetCluster {
	c := budgetCluster{Input: twoNodes()}
	c.Pods = append(c.Pods, identity.Pod{Namespace: "a", Name: "remote", UID: "2", Node: "two", Addresses: kithtest.Addrs("10.244.2.5", "fd00:1:2::5")})
	rules := policy.Rules{{AllPorts: true, Peers: []policy.Peer{{OwnNamespace: true, Pods: labels.Everything()}}}}
	c.Policies[0].Ingress, c.Policies[0].Egress = &rules, &rules
	c.Network.CanReset, c.Network.LogDenials = true, true
	c.Network.APIServer = kithtest.AddrPorts("192.0.2.1:6443")
	return c
}

func (c budgetCluster) tables(t *testing.T) []ruleset.Ruleset {
	compiler := compiletest.CompilerOf(c.Input)
	compiler.SetPodRateLimit(c.rateLimit)
	tables := []ruleset.Ruleset{compiler.Ruleset()}
	stampMask.PutChains(tables[0], 1)
	if c.firewall {
		closed := firewalltest.NodeFirewall(t, "closed", "ingress: []")
		tables = append(tables, nodefirewall.Compile(nodefirewall.Input{Network: firewalltest.Network(), Firewalls: []nodefirewall.NodeFirewall{closed}}))
	}
	return tables
}

// ruleBudget has the number of rules for a packet of an established connection and for a SYN, by IP family. baseChains
// is for the established packet.
type ruleBudget struct {
	established, syn [2]int
	baseChains       int
}

// featureBudgets has a row for the default installation, and one for each optional feature and temporary state.
// Those rows have encryptPodsToNodes off, so that each shows the cost of one feature.
var featureBudgets = []struct {
	name   string
	enable func(*budgetCluster)
	want   ruleBudget
}{
	{"default", func(c *budgetCluster) {
		encryptNodes(&c.Network)
		x := &c.Network.Exceptions
		x.NodeTraffic.Addresses, x.NodeTraffic.SameSite = nil, nil
		x.OnlyFromKnownNodes, x.TargetsBySource = true, map[netip.Addr][]netip.Addr{x.NodeAddresses[0]: x.NodeTraffic.PodTargets[:1]}
	}, ruleBudget{[2]int{43, 63}, [2]int{114, 141}, 27}},
	{"encryptPodsToNodes: false", func(*budgetCluster) {}, ruleBudget{[2]int{32, 46}, [2]int{103, 124}, 20}},
	{"hub", func(c *budgetCluster) { c.Network.Exceptions.Relay = overlay.RelayRange() }, ruleBudget{[2]int{38, 52}, [2]int{111, 132}, 20}},
	{"deleted Node", func(c *budgetCluster) { c.Network.ReleasedCIDRs = kithtest.Prefixes("10.244.3.0/24", "fd00:1:3::/64") }, ruleBudget{[2]int{32, 46}, [2]int{103, 124}, 20}},
	{"known pod range", func(c *budgetCluster) {
		c.Network.PodRanges, c.Network.APIService = kithtest.Prefixes("10.244.0.0/16", "fd00:1::/32"), kithtest.Addrs("10.96.0.1")[0]
	}, ruleBudget{[2]int{32, 46}, [2]int{103, 124}, 20}},
	{"unknown pod range", func(c *budgetCluster) { c.Network.NextPodCIDRs = kithtest.Prefixes("10.244.32.0/19", "fd00:1:20::/59") }, ruleBudget{[2]int{32, 46}, [2]int{103, 124}, 20}},
	{"noMasquerade", func(c *budgetCluster) {
		c.Network.NoMasquerade = kithtest.Prefixes("198.51.100.0/24", "2001:db8:5::/64")
	}, ruleBudget{[2]int{32, 46}, [2]int{103, 124}, 20}},
	{"migration", func(c *budgetCluster) {
		c.Network.Nodes = append(c.Network.Nodes, policy.Node{Name: "old", PodCIDRs: kithtest.Prefixes("10.244.3.0/24", "fd00:1:3::/64")})
		c.Network.Exceptions.PreviousInterfaces, c.Network.Exceptions.PreviousNodes = []string{"flannel.1"}, []string{"old"}
	}, ruleBudget{[2]int{32, 46}, [2]int{103, 124}, 20}},
	{"strict reverse path check", func(c *budgetCluster) { c.Network.Exceptions.LaneMarks = overlay.LaneMarks() }, ruleBudget{[2]int{48, 62}, [2]int{119, 140}, 30}},
	{"egress gateway on another node", func(c *budgetCluster) { c.Network.Egress = gatewayRules("two") }, ruleBudget{[2]int{65, 86}, [2]int{142, 172}, 30}},
	{"egress gateway on this node", func(c *budgetCluster) { c.Network.Egress = gatewayRules("one") }, ruleBudget{[2]int{65, 86}, [2]int{142, 172}, 30}},
	{"connection rate limit", func(c *budgetCluster) { c.rateLimit = 1000 }, ruleBudget{[2]int{32, 46}, [2]int{110, 133}, 20}},
	{"ClusterNetworkPolicy", func(c *budgetCluster) {
		c.Policies[0].Tier, c.Policies[0].Namespace, c.Policies[0].Namespaces = policy.Admin, "", labels.Everything()
		(*c.Policies[0].Egress)[0].Peers[0] = policy.Peer{Namespaces: labels.Everything(), Pods: labels.Everything()}
	}, ruleBudget{[2]int{32, 46}, [2]int{103, 124}, 20}},
	{"same-namespace peer", func(c *budgetCluster) {
		c.Policies[0].Tier, c.Policies[0].Namespace, c.Policies[0].Namespaces = policy.Baseline, "", labels.Everything()
	}, ruleBudget{[2]int{32, 46}, [2]int{103, 124}, 20}},
	{"policy in audit mode", func(c *budgetCluster) {
		c.Policies = append(c.Policies, policy.Policy{Namespace: "a", Name: "draft", Subject: labels.Everything(), Ingress: &policy.Rules{}, Mode: policy.Audit})
	}, ruleBudget{[2]int{32, 46}, [2]int{103, 124}, 20}},
	{"no fast path", func(c *budgetCluster) { c.evaluation = true }, ruleBudget{[2]int{71, 91}, [2]int{103, 124}, 20}},
	{"domain rule", func(c *budgetCluster) {
		c.Policies[0].Egress = &policy.Rules{(*c.Policies[0].Egress)[0], {AllPorts: true, Peers: []policy.Peer{{Domains: []policy.Domain{"example.com"}}}}}
		c.evaluation = true
	}, ruleBudget{[2]int{71, 91}, [2]int{103, 124}, 20}},
	{"scheduled policy", func(c *budgetCluster) {
		c.Policies[0].Window = policy.EnforcementWindow{Until: time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC)}
		c.evaluation = true
	}, ruleBudget{[2]int{73, 93}, [2]int{105, 126}, 20}},
	{"encryptNodes", func(c *budgetCluster) { encryptNodes(&c.Network) }, ruleBudget{[2]int{55, 80}, [2]int{126, 158}, 33}},
	{"node firewall", func(c *budgetCluster) { c.firewall = true }, ruleBudget{[2]int{38, 52}, [2]int{109, 130}, 24}},
}

// TestCrossNodePacketsStayWithinTheirRuleBudget guards the figures of BenchmarkCrossNode. Each rule costs about 0.2% of
// a bare tunnel's CPU time, and each base chain 0.3%. The cluster is dual-stack, so an IPv6 packet also passes the
// shortcuts for IPv4.
func TestCrossNodePacketsStayWithinTheirRuleBudget(t *testing.T) {
	for _, feature := range featureBudgets {
		c := newBudgetCluster()
		feature.enable(&c)
		tables, stamp := c.tables(t), stampMask.Stamp(1)
		if c.evaluation {
			stamp = 0
		}
		var got ruleBudget
		for family := range 2 {
			established := crossNodeCost(t, family, ruleset.StateEstablished, stamp, tables)
			got.established[family], got.baseChains = established.rules, established.baseChains
			got.syn[family] = crossNodeCost(t, family, ruleset.StateNew, 0, tables).rules
		}
		if got != feature.want {
			t.Errorf("%s: got %+v, want %+v; lower a budget after an improvement, but do not raise it", feature.name, got, feature.want)
		}
	}
}

// TestEveryNetworkSettingHasARuleBudget fails for a new field of compile.Network that no row of featureBudgets sets.
func TestEveryNetworkSettingHasARuleBudget(t *testing.T) {
	isSet := map[string]bool{}
	for _, feature := range featureBudgets {
		c := newBudgetCluster()
		feature.enable(&c)
		for _, settings := range []any{c.Network, c.Network.Exceptions} {
			for field, value := range reflect.ValueOf(settings).Fields() {
				isSet[field.Name] = isSet[field.Name] || !value.IsZero()
			}
		}
	}
	for name, covered := range isSet {
		if !covered {
			t.Errorf("no row of featureBudgets sets the field %s", name)
		}
	}
}
