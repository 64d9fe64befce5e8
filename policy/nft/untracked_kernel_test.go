//go:build kernel

package nft

import (
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// nodeLocalDNSIP is the address on which NodeLocal DNSCache listens on every node.
const nodeLocal = "169.254.20.10"

// addNodeLocalDNSIP adds nodeLocalDNSIP to the node's loopback interface. A real node has it on a dummy interface,
// which not every test kernel supports.
func (l *lab) addNodeLocal() {
	l.Helper()
	a := netip.MustParseAddr(nodeLocal)
	l.address(l.router, "lo", single(a))
	l.router.addresses = append(l.router.addresses, a)
	l.await()
}

// notrackPodToNode exempts traffic between pods and their node from conntrack, in both directions.
func (l *lab) trackNothing() {
	l.Helper()
	veths := []byte("kith-")
	for _, way := range []struct {
		name string
		hook *nftables.ChainHook
		key  expr.MetaKey
		also []expr.Any
	}{
		{"there", nftables.ChainHookPrerouting, expr.MetaKeyIIFNAME, []expr.Any{
			// RTN_LOCAL
			&expr.Fib{Register: 1, ResultADDRTYPE: true, FlagDADDR: true}, &expr.Cmp{Register: 1, Data: []byte{2, 0, 0, 0}},
		}},
		{"back", nftables.ChainHookOutput, expr.MetaKeyOIFNAME, nil},
	} {
		a := l.another(way.name, nftables.ChainTypeFilter, way.hook, -310)
		a.rule(append(append([]expr.Any{&expr.Meta{Key: way.key, Register: 1}, &expr.Cmp{Register: 1, Data: veths}}, way.also...), &expr.Notrack{})...)
		must(l, "make "+way.name, a.conn.Flush())
	}
}

// flowsToNode returns random flows from local pods to the addresses of their node.
func (r chance) toNode(l *lab, count int) []flow {
	var out []flow
	for len(out) < count {
		pod, to := pick(r, l.pods...), pick(r, l.router.addresses...)
		f := flow{from: pod.end, to: l.router.end, Flow: policy.Flow{
			Source: pod.addresses[0], Destination: to, Protocol: pick(r, identity.TCP, identity.UDP, icmp), Port: pick(r, ports...),
		}}
		if to.Is6() {
			f.Source = pod.addresses[1]
		}
		if f.Protocol == icmp {
			f.Port = 0
			if to.Is6() {
				f.Protocol = icmp6
			}
		}
		out = append(out, f)
	}
	return out
}

// TestPodToNodeVerdictsWithAndWithoutConntrack checks that traffic from pods to their own node gets the verdict of
// policy.Decide, whether or not conntrack sees it.
func TestOwnNodeWithoutConnections(t *testing.T) {
	const flowsEach = 40
	l := newLab(t)
	l.addNodeLocal()
	l.serve()
	seed := fromEnv(t, "KITH_SEED", int(time.Now().Unix()))
	for _, tracked := range []string{"tracked", "untracked"} {
		if tracked == "untracked" {
			l.trackNothing()
		}
		clusters := fromEnv(t, "KITH_CLUSTERS", 6)
		var met kinds
		for i := 0; met.wantMore(i, clusters); i++ {
			r := chance{rand.New(rand.NewPCG(uint64(seed+i), 1))}
			c := r.cluster(l)
			for range 3 {
				p := r.policy("out")
				p.Tier, p.Namespace, p.Namespaces, p.Egress = pick(r, policy.Admin, policy.Baseline), "", labels.Everything(), r.rules(policy.Admin, policy.Egress)
				p.Name += string(rune('a' + len(c.Policies)))
				c.Policies = append(c.Policies, p)
			}
			l.enforce(c, l.attachments())
			flows := r.toNode(l, flowsEach)
			if wrong := l.mismatches(flows, func(f flow) bool { return l.allows(c, f) }); len(wrong) > 0 {
				t.Fatalf("%s, KITH_SEED=%d KITH_CLUSTERS=1: %s", tracked, seed+i, explain(c, wrong))
			}
			for _, f := range flows {
				met.count(l.allows(c, f))
			}
		}
		t.Logf("%s: %d flows are allowed, %d are denied, from seed %d", tracked, met.allowed, met.denied, seed)
	}
}

// TestEgressPolicyAppliesToNodeLocalDNS checks that an egress ClusterNetworkPolicy allows or denies a pod's untracked
// traffic to NodeLocal DNSCache by that server's address.
func TestNodeLocalNameServer(t *testing.T) {
	l := newLab(t)
	l.addNodeLocal()
	l.serve()
	l.trackNothing()
	everybody := policy.Rule{AllPeers: true, AllPorts: true}
	at := policy.Rule{Peers: []policy.Peer{{Block: &policy.Block{CIDR: netip.PrefixFrom(netip.MustParseAddr(nodeLocal), 32)}}}, AllPorts: true}
	deny := func(r policy.Rule) policy.Rule { r.Action = policy.Deny; return r }
	for _, tt := range []struct {
		name  string
		rules []policy.Rule
		want  expected
	}{
		{"accept all", []policy.Rule{everybody}, true},
		{"no rule", nil, true},
		{"deny its address", []policy.Rule{deny(at)}, false},
		{"deny all but its address", []policy.Rule{at, deny(everybody)}, true},
		{"deny all", []policy.Rule{deny(everybody)}, false},
	} {
		for _, tier := range []policy.Tier{policy.Admin, policy.Baseline} {
			p := isolates("pod0", policy.Egress, tt.rules...)
			p.Tier, p.Namespace, p.Namespaces = tier, "", labels.Everything()
			l.under(p)
			for _, protocol := range []identity.Protocol{identity.UDP, identity.TCP} {
				f := l.between(l.pods[0].end, l.router.end, 0, protocol, ports[0])
				f.Destination = netip.MustParseAddr(nodeLocal)
				if got := l.passes(f, tt.want.patience()); got != bool(tt.want) {
					t.Errorf("%s, tier %s, protocol %s: answered %t", tt.name, tier, protocol, got)
				}
			}
		}
	}
}
