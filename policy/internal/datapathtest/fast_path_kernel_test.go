//go:build kernel

package datapathtest

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/internal/fastpath"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

// smallStampMask is a conntrack mark mask with room for only seven generations, so that the generation number wraps
// around quickly.
//
// The fast path stamps an allowed connection by writing the current ruleset generation into its conntrack mark. Packets
// of a connection whose stamp is current skip policy evaluation.
const smallStampMask fastpath.Mask = 0x00f00000

// connectPod0ToPod1 opens a UDP connection from pod0 to a port of pod1.
func (l *lab) connectPod0ToPod1(family int, port uint16) socketPair {
	return l.connectUDP(l.newFlow(l.pods[0].endpoint, l.pods[1].endpoint, family, identity.UDP, port), 20000+port)
}

// unrelatedPolicy returns a policy that does not affect pod0 and pod1. Each n gives a different policy, so applying it
// forces a change of the nftables table.
func unrelatedPolicy(n int) policy.Policy {
	return isolatingPolicy("pod3", policy.Ingress, allowPod("pod2", singlePort(identity.UDP, uint16(1000+n))))
}

func (l *lab) compilePolicies(policies ...policy.Policy) ruleset.Ruleset {
	c := l.cluster()
	return compiletest.Compile(compiletest.Input{Pods: c.Pods, Namespaces: c.Namespaces, Policies: policies, Attachments: l.attachments(), Network: l.network()})
}

// TestFastPathSkipsPolicyEvaluation writes a deny policy while leaving the fast path on, which the real enforcer never
// does. Open connections must keep working, which proves that their stamp (conntrack mark) bypasses policy evaluation.
//
//kith:guest
func TestFastPathSkipsPolicyEvaluation(t *testing.T) {
	services := parseAddrs("10.96.0.10", "fd00:96::10")
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.addServiceDNAT(services[family], l.pods[1].addresses[family])
		l.enforcePolicies(isolatingPolicy("pod0", policy.Egress, policy.Rule{AllPeers: true, AllPorts: true}), isolatingPolicy("pod1", policy.Ingress, allowPod("pod0", singlePort(identity.UDP, 80))))
		conns := []socketPair{l.connectPod0ToPod1(family, 80), l.connectUDP(l.newFlow(l.pods[0].endpoint, l.remotePods[0], family, identity.UDP, 80), 20001)}
		must(t, "connect to the Service", unix.Connect(conns[0].client, toSockaddr(netip.AddrPortFrom(services[family], 80))))
		l.expectTraffic("before the denial", true, conns...)
		denying := l.compilePolicies(isolatingPolicy("pod0", policy.Egress))
		defaultFastPathMarkMask().PutChains(denying, defaultFastPathMarkMask().CurrentGeneration(nfttest.MustRead(t, l.table)))
		nfttest.Reconcile(t, l.table, denying)
		l.expectTraffic("with a valid stamp", true, conns...)
		if fresh := l.connectPod0ToPod1(family, 81); isDelivered(t, fresh.client, fresh.server, false) {
			t.Error("a new connection passes the denial")
		}
		must(t, "suspend", l.table.Apply(t.Context(), fastpath.Suspend(ruleset.Transaction{})))
		l.expectTraffic("while suspended", false, conns...)
		l.resumeFastPath()
		l.expectTraffic("in the next generation", false, conns...)
	})
}

// TestFastPathStillBlocksSpoofingAndTunnelLeaks checks that a connection on the fast path can carry neither a spoofed
// packet nor a packet that leaves the node outside the tunnel.
//
//kith:guest
func TestFastPathStillBlocksSpoofingAndTunnelLeaks(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.enforcePolicies()
		f := l.newFlow(l.pods[0].endpoint, l.remotePods[0], family, identity.UDP, 80)
		h := l.connectUDP(f, 20000)
		l.expectTraffic("at first", true, h)
		if mark := l.conntrackMark(h); mark != defaultFastPathMarkMask().Stamp(1) {
			t.Fatalf("the connection has mark %#x", mark)
		}
		// Another pod takes the client's address.
		l.addAddress(l.pods[1], "eth0", hostPrefix(f.Source))
		f.from = l.pods[1].endpoint
		if forged := l.connectUDP(f, 20000); isDelivered(t, forged.client, forged.server, false) {
			t.Error("a spoofed packet of a stamped connection is delivered")
		}
		l.addRoute(l.router, underlayLink, hostPrefix(f.Destination), externalIPs[family])
		marker := newMarker()
		if l.capturesMarker(l.outside.endpoint, marker, 200*time.Millisecond, func() { _, _ = unix.Write(h.client, []byte(marker)) }) {
			t.Error("a packet of a stamped connection leaves outside the tunnel")
		}
	})
}

// TestInterruptedWriteLeavesFastPathOff checks that the fast path is already off when a transaction of several netlink
// batches fails midway.
func TestInterruptedWriteLeavesFastPathOff(t *testing.T) {
	l := newLab(t, nft.Option{MaxBatchBytes: 32 << 10})
	var tx ruleset.Transaction
	for i := range 2000 {
		key := ruleset.ExactKey(ruleset.AddrPart(netip.AddrFrom4([4]byte{10, 250, byte(i >> 8), byte(i)})))
		tx.AddElements = append(tx.AddElements, ruleset.ElementChange{Set: ruleset.SetSubjects4, Key: key})
	}
	for commits, err := 0, context.Canceled; err != nil; commits++ {
		l.enforcePolicies()
		if err = l.table.Apply(cancelAfterCommits{t.Context(), new(commits)}, fastpath.Suspend(tx)); err != nil && !errors.Is(err, context.Canceled) {
			t.Fatal(err)
		}
		have := nfttest.MustRead(t, l.table)
		if written, rules := len(have.Sets[ruleset.SetSubjects4].Elements), have.Chains[ruleset.ChainFastPath].Rules; written > 0 && len(rules) > 0 {
			t.Fatalf("after %d commits, %d elements are written and the fast path has the rules %v", commits, written, rules)
		}
	}
}

// TestVerdictsFromDifferentGenerationsDoNotEnableFastPath checks that a connection is not stamped for the fast path if
// its egress and ingress verdicts come from different ruleset generations. This can happen if another table queues a
// packet between the egress and ingress chains while the ruleset changes.
func TestVerdictsFromDifferentGenerationsDoNotEnableFastPath(t *testing.T) {
	l := newLab(t)
	l.enforcePolicies()
	mixed := defaultFastPathMarkMask().Chains(2)
	mixed[1] = defaultFastPathMarkMask().Chains(1)[1]
	must(t, "write two generations", l.table.Apply(t.Context(), ruleset.Transaction{SetRules: mixed}))
	h := l.connectPod0ToPod1(0, 80)
	l.expectTraffic("with two generations", true, h)
	if l.conntrackMark(h) == defaultFastPathMarkMask().Stamp(2) {
		t.Error("an egress verdict of generation 1 produced a stamp of generation 2")
	}
}

// TestConnectionsWithVariableVerdictStayOffFastPath checks that a connection is not stamped for the fast path if its
// verdict can change without a ruleset update (through a schedule or DNS expiry), or differs by direction.
func TestConnectionsWithVariableVerdictStayOffFastPath(t *testing.T) {
	everything := policy.Rule{AllPeers: true, AllPorts: true}
	scheduled := func(pod string, d policy.Direction) policy.Policy {
		p := isolatingPolicy(pod, d, everything)
		p.Window.Until = time.Now().Add(time.Hour)
		return p
	}
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		for i, c := range []struct {
			name     string
			policies []policy.Policy
			port     uint16
			stamped  bool
		}{
			{"a plain policy", []policy.Policy{isolatingPolicy("pod0", policy.Egress, everything)}, 80, true},
			{"a scheduled policy of the client", []policy.Policy{scheduled("pod0", policy.Egress)}, 81, false},
			{"a scheduled policy of the server", []policy.Policy{scheduled("pod1", policy.Ingress)}, 82, false},
			{"an FQDN rule", []policy.Policy{isolatingPolicy("pod0", policy.Egress, allowPod("pod1", singlePort(identity.UDP, 83)), policy.Rule{
				Peers: []policy.Peer{{Domains: []policy.Domain{"api.example"}}}, AllPorts: true,
			})}, 83, false},
			{"a port of the mesh", nil, l.network().Ports.Gossip, false},
		} {
			l.enforcePolicies(c.policies...)
			h := l.connectPod0ToPod1(family, c.port)
			l.expectTraffic(c.name, true, h)
			if stamped := l.conntrackMark(h) == defaultFastPathMarkMask().Stamp(fastpath.Generation(i+1)); stamped != c.stamped {
				t.Errorf("with %s, the connection is stamped: %t", c.name, stamped)
			}
		}
	})
}

// TestDeniedConnectionStaysDeniedWhenGenerationWrapsAround checks a connection that still has the stamp (conntrack
// mark) from when it was allowed. It must stay denied when the generation number in that stamp is reused.
//
//kith:guest
func TestDeniedConnectionStaysDeniedWhenGenerationWrapsAround(t *testing.T) {
	l := newLab(t)
	a := l.startAgent(smallStampMask)
	conns := []socketPair{l.connectPod0ToPod1(0, 80), l.connectPod0ToPod1(1, 80)}
	l.expectTraffic("before the denial", true, conns...)
	first := a.fastPathGeneration()
	if mark := l.conntrackMark(conns[0]); mark != smallStampMask.Stamp(first) {
		t.Fatalf("the connection has mark %#x in generation %d", mark, first)
	}
	reused := false
	for n := range int(smallStampMask.MaxGeneration()) {
		g := a.applyPolicies(isolatingPolicy("pod0", policy.Egress), unrelatedPolicy(n))
		l.expectTraffic(fmt.Sprintf("in generation %d", g), false, conns...)
		reused = reused || g == first
	}
	if !reused {
		t.Errorf("generation %d was not used again", first)
	}
	a.applyPolicies()
	l.expectTraffic("after the denial", true, conns...)
}

// TestFastPathSurvivesRestartWithoutAdmittingDeniedConnections checks that an agent restart keeps the generation if the
// policies are unchanged, and that no stamp (conntrack mark) written under an earlier agent admits a denied connection.
//
//kith:guest
func TestFastPathSurvivesRestartWithoutAdmittingDeniedConnections(t *testing.T) {
	l := newLab(t)
	a := l.startAgent(smallStampMask)
	idle := l.connectPod0ToPod1(0, 80)
	// the connection idle sends nothing until the last agent starts, so it keeps the first generation's stamp
	l.expectTraffic("under the first agent", true, idle)
	before := a.applyPolicies(unrelatedPolicy(0))
	active := l.connectPod0ToPod1(0, 81)
	l.expectTraffic("under the first agent", true, active)
	a.stop()
	l.expectTraffic("without an agent", true, active)

	a = l.startAgent(smallStampMask, unrelatedPolicy(0))
	if g, writes := a.fastPathGeneration(), a.enforcer.Status().Apply.Transactions; g != before || writes != 0 {
		t.Errorf("a restart changed the generation from %d to %d, with %d transactions", before, g, writes)
	}
	a.stop()

	a = l.startAgent(smallStampMask, isolatingPolicy("pod0", policy.Egress))
	for n := range 2 {
		l.expectTraffic("after a restart with a denial", false, idle, active)
		a.applyPolicies(isolatingPolicy("pod0", policy.Egress), unrelatedPolicy(n))
	}
}

// TestOtherTablesMarksArePreservedAndDoNotBypassPolicy adds another nftables table that saves and restores whole
// conntrack marks, and marks some connections itself. Its marks must survive when Kith clears its own fast path stamps,
// and no such mark may admit a denied connection.
func TestOtherTablesMarksArePreservedAndDoNotBypassPolicy(t *testing.T) {
	marks := map[uint16]uint32{81: 0x1, 82: smallStampMask.Stamp(2) | 0x80}
	l := newLab(t)
	nfttest.RunNft(t, l.router.ns, fmt.Sprintf(`table inet other {
		chain restore {
			type filter hook prerouting priority mangle;
			meta mark set ct mark
			ct state new udp dport 81 meta mark set %#x
			ct state new udp dport 82 meta mark set %#x
			meta mark != 0 ct mark set meta mark
		}
	}`, marks[81], marks[82]), "-f", "-")
	l.enforcePolicies()
	l.expectTraffic("before the agent starts", true, l.connectPod0ToPod1(0, 82))
	a := l.startAgent(smallStampMask)
	conns := map[uint16]socketPair{80: l.connectPod0ToPod1(0, 80), 81: l.connectPod0ToPod1(0, 81), 82: l.connectPod0ToPod1(0, 82)}
	marks[80] = smallStampMask.Stamp(a.fastPathGeneration())
	for port, h := range conns {
		l.expectTraffic("before the denial", true, h)
		if got := l.conntrackMark(h); got != marks[port] {
			t.Errorf("the connection to port %d has mark %#x, want %#x", port, got, marks[port])
		}
	}
	// Make the other table clear its bit 0x80. The remaining mark of the connection to port 82 then looks like a stamp
	// of generation 2.
	nfttest.RunNft(t, l.router.ns, "", "add", "rule", "inet", "other", "restore", "udp", "dport", "82", "ct", "mark", "set", "ct", "mark", "and", "0xffffff7f")
	for n := range int(smallStampMask.MaxGeneration()) {
		g := a.applyPolicies(isolatingPolicy("pod0", policy.Egress), unrelatedPolicy(n))
		l.expectTraffic(fmt.Sprintf("in generation %d", g), false, conns[80], conns[81], conns[82])
	}
	if got := l.conntrackMark(conns[81]); got != marks[81] {
		t.Errorf("the other table's mark became %#x", got)
	}
}
