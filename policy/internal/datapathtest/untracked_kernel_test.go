//go:build kernel

package datapathtest

import (
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
)

// nodeLocalDNSIP is the address on which NodeLocal DNSCache listens on every node.
const nodeLocalDNSIP = "169.254.20.10"

// addNodeLocalDNSIP adds nodeLocalDNSIP to the node's loopback interface. A real node has it on a dummy interface,
// which not every test kernel supports.
func (l *lab) addNodeLocalDNSIP() {
	l.Helper()
	a := netip.MustParseAddr(nodeLocalDNSIP)
	l.addAddress(l.router, "lo", hostPrefix(a))
	l.router.addresses = append(l.router.addresses, a)
	l.awaitNetworkReady()
}

// notrackPodToNode exempts traffic between pods and their node from conntrack, in both directions.
func (l *lab) notrackPodToNode() {
	l.Helper()
	veths := []byte("kith-")
	for _, direction := range []struct {
		name         string
		hook         *nftables.ChainHook
		key          expr.MetaKey
		extraMatches []expr.Any
	}{
		{"there", nftables.ChainHookPrerouting, expr.MetaKeyIIFNAME, []expr.Any{
			// match local destinations: address type 2 is RTN_LOCAL
			&expr.Fib{Register: 1, ResultADDRTYPE: true, FlagDADDR: true}, &expr.Cmp{Register: 1, Data: []byte{2, 0, 0, 0}},
		}},
		{"back", nftables.ChainHookOutput, expr.MetaKeyOIFNAME, nil},
	} {
		a := l.addForeignChain(direction.name, nftables.ChainTypeFilter, direction.hook, -310)
		a.addRule(append(append([]expr.Any{&expr.Meta{Key: direction.key, Register: 1}, &expr.Cmp{Register: 1, Data: veths}}, direction.extraMatches...), &expr.Notrack{})...)
		must(l, "make "+direction.name, a.conn.Flush())
	}
}

// flowsToNode returns random flows from local pods to the addresses of their node.
func (r randomGenerator) flowsToNode(l *lab, count int) []testFlow {
	var out []testFlow
	for len(out) < count {
		pod, to := pickRandom(r, l.pods...), pickRandom(r, l.router.addresses...)
		f := testFlow{from: pod.endpoint, to: l.router.endpoint, Flow: policy.Flow{
			Source: pod.addresses[0], Destination: to, Protocol: pickRandom(r, identity.TCP, identity.UDP, protoICMP), Port: pickRandom(r, echoPorts...),
		}}
		if to.Is6() {
			f.Source = pod.addresses[1]
		}
		if f.Protocol == protoICMP {
			f.Port = 0
			if to.Is6() {
				f.Protocol = protoICMPv6
			}
		}
		out = append(out, f)
	}
	return out
}

// TestPodToNodeTrafficFollowsPolicyWithAndWithoutConntrack checks that traffic from pods to their own node gets the
// verdict of policy.Decide, whether or not conntrack sees it.
func TestPodToNodeTrafficFollowsPolicyWithAndWithoutConntrack(t *testing.T) {
	const flowsEach = 40
	l := newLab(t)
	l.addNodeLocalDNSIP()
	l.startEchoServers()
	seed := int(testscale.Seed(t, uint64(time.Now().Unix())))
	for _, tracked := range []string{"tracked", "untracked"} {
		if tracked == "untracked" {
			l.notrackPodToNode()
		}
		clusters := testscale.Count(t, 6)
		var counts verdictCounts
		for i := 0; counts.needMoreClusters(i, clusters); i++ {
			r := randomGenerator{rand.New(rand.NewPCG(uint64(seed+i), 1))}
			c := r.cluster(l)
			for range 3 {
				p := r.policy("out")
				p.Tier = pickRandom(r, policy.Admin, policy.Baseline)
				p.Namespace = ""
				p.Namespaces = labels.Everything()
				p.Egress = r.rules(policy.Admin, policy.Egress)
				p.Name += string(rune('a' + len(c.Policies)))
				c.Policies = append(c.Policies, p)
			}
			l.enforce(c, l.attachments())
			flows := r.flowsToNode(l, flowsEach)
			if mismatched := l.findMismatches(flows, func(f testFlow) bool { return l.referenceAllows(c, f) }); len(mismatched) > 0 {
				t.Fatalf("%s, KITH_SEED=%d: %s", tracked, seed+i, describeMismatches(c, mismatched))
			}
			for _, f := range flows {
				counts.count(l.referenceAllows(c, f))
			}
		}
		t.Logf("%s: %d flows are allowed, %d are denied, from seed %d", tracked, counts.allowed, counts.denied, seed)
	}
}

// TestEgressPolicyAppliesToNodeLocalDNS checks that an egress ClusterNetworkPolicy allows or denies a pod's untracked
// traffic to NodeLocal DNSCache by that server's address.
func TestEgressPolicyAppliesToNodeLocalDNS(t *testing.T) {
	l := newLab(t)
	l.addNodeLocalDNSIP()
	l.startEchoServers()
	l.notrackPodToNode()
	allowAll := policy.Rule{AllPeers: true, AllPorts: true}
	at := policy.Rule{Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: netip.PrefixFrom(netip.MustParseAddr(nodeLocalDNSIP), 32)}}}, AllPorts: true}
	deny := func(r policy.Rule) policy.Rule { r.Action = policy.Deny; return r }
	for _, tt := range []struct {
		name  string
		rules []policy.Rule
		want  shouldPass
	}{
		{"accept all", []policy.Rule{allowAll}, true},
		{"no rule", nil, true},
		{"deny its address", []policy.Rule{deny(at)}, false},
		{"deny all but its address", []policy.Rule{at, deny(allowAll)}, true},
		{"deny all", []policy.Rule{deny(allowAll)}, false},
	} {
		for _, tier := range []policy.Tier{policy.Admin, policy.Baseline} {
			p := isolatingPolicy("pod0", policy.Egress, tt.rules...)
			p.Tier = tier
			p.Namespace = ""
			p.Namespaces = labels.Everything()
			l.enforcePolicies(p)
			for _, protocol := range []identity.Protocol{identity.UDP, identity.TCP} {
				f := l.newFlow(l.pods[0].endpoint, l.router.endpoint, 0, protocol, echoPorts[0])
				f.Destination = netip.MustParseAddr(nodeLocalDNSIP)
				if got := l.connects(f, tt.want.timeout()); got != bool(tt.want) {
					t.Errorf("%s, tier %s, protocol %s: answered %t", tt.name, tier, protocol, got)
				}
			}
		}
	}
}
