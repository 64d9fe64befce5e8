//go:build kernel

package datapathtest

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/ruleset"
)

// detachTransactions returns two nftables transactions for a table with the given policies: one that removes pod0 from
// the node (as on CNI DEL), and one that adds it back.
func (l *lab) detachTransactions(policies ...policy.Policy) (detach, attach ruleset.Transaction) {
	c := l.cluster()
	in := compiletest.Input{Pods: c.Pods, Namespaces: c.Namespaces, Policies: policies, Attachments: l.attachments(), Network: l.network()}
	with := compiletest.Compile(in)
	in.Attachments = in.Attachments[1:]
	without := compiletest.Compile(in)
	return ruleset.Diff(with, without), ruleset.Diff(without, with)
}

// detachAfterPrerouting removes pod0 from every nftables set except the anti-spoofing sets, which the prerouting hook
// checks. This simulates a race: every packet behaves as if it had passed prerouting just before the pod was removed.
func (l *lab) detachAfterPrerouting(policies ...policy.Policy) {
	l.Helper()
	detach, _ := l.detachTransactions(policies...)
	detach.DeleteElements = slices.DeleteFunc(detach.DeleteElements, func(e ruleset.ElementChange) bool {
		return e.Set == ruleset.SetPods4 || e.Set == ruleset.SetPods6
	})
	must(l, "detach", l.table.Apply(l.Context(), detach))
}

// TestPodRemovalDropsPacketsInFlight checks that a packet that is being processed while its pod's rules are removed is
// dropped, instead of passing because no policy applies any more. It covers each kind of destination.
func TestPodRemovalDropsPacketsInFlight(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.fastPathOff = true
		policies := []policy.Policy{isolatingPolicy("pod0", policy.Egress, allowPod("nobody")), isolatingPolicy("pod2", policy.Ingress, allowPod("pod0"))}
		l.enforcePolicies(policies[1:]...)
		pod := l.pods[0].endpoint
		var sent []socketPair
		for i, to := range []endpoint{l.remotePods[0], l.pods[1].endpoint, l.pods[2].endpoint, l.router.endpoint} {
			sent = append(sent, l.connectUDP(l.newFlow(pod, to, family, identity.UDP, 80), uint16(20000+i)))
		}
		received := l.connectUDP(l.newFlow(l.remotePods[0], pod, family, identity.UDP, 80), 20000)
		l.expectTraffic("before the policy", true, append(sent, received)...)

		l.enforcePolicies(policies...)
		l.detachAfterPrerouting(policies...)
		for _, h := range sent {
			if isDelivered(t, h.client, h.server, false) {
				t.Errorf("%s delivers a request", h)
			}
		}
		if isDelivered(t, received.server, received.client, false) {
			t.Errorf("%s delivers a reply", received)
		}
	})
}

//kith:guest
func TestIPVSPacketsInFlightAreDroppedOnPodRemoval(t *testing.T) {
	requireIPVS(t)
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.startEchoServers()
		l.addIPVSServices()
		var flows []testFlow
		for _, to := range []endpoint{l.remotePods[0], l.pods[1].endpoint} {
			flows = append(flows, l.newFlow(l.pods[0].endpoint, to, family, identity.UDP, 80))
		}
		check := func(want shouldPass) {
			for _, f := range l.viaIPVS(flows) {
				if got := l.reachesBackend(f, want); got != bool(want) {
					t.Errorf("%s reaches the server: %t, want %t", f, got, want)
				}
			}
		}
		l.enforcePolicies()
		check(true)
		denied := isolatingPolicy("pod0", policy.Egress)
		l.enforcePolicies(denied)
		l.detachAfterPrerouting(denied)
		check(false)
	})
}

// TestPodRemovalUnderTrafficLeaksNoPacket repeatedly removes and re-adds a pod while it sends denied packets. To widen
// the race window, a slow chain in another table makes packets spend most of their time between the prerouting and
// forward hooks.
func TestPodRemovalUnderTrafficLeaksNoPacket(t *testing.T) {
	const rounds, delayRules = 100, 200
	l := newLab(t)
	l.fastPathOff = true
	conn, table := l.addForeignTable("slow")
	chain := conn.AddChain(&nftables.Chain{Table: table, Name: "delay", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookPrerouting, Priority: nftables.ChainPriorityFilter})
	for range delayRules {
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: slices.Repeat([]expr.Any{&expr.Counter{}}, 20)})
		must(t, "add a rule", conn.Flush())
	}
	l.enforcePolicies()
	h := l.connectUDP(l.newFlow(l.pods[0].endpoint, l.remotePods[0], 0, identity.UDP, 80), 20000)
	l.expectTraffic("before the policy", true, h)
	denied := isolatingPolicy("pod0", policy.Egress)
	l.enforcePolicies(denied)
	detach, attach := l.detachTransactions(denied)

	var done atomic.Bool
	var sent atomic.Int64
	var sending sync.WaitGroup
	sending.Go(func() {
		for !done.Load() {
			if _, err := unix.Write(h.client, []byte("denied")); err == nil {
				sent.Add(1)
			}
		}
	})
	stop := func() { done.Store(true); sending.Wait() }
	defer stop()
	for range rounds {
		for _, transaction := range []ruleset.Transaction{detach, attach} {
			before := sent.Load()
			l.waitUntil("the pod sends", func() bool { return sent.Load() > before })
			must(t, "apply", l.table.Apply(t.Context(), transaction))
		}
	}
	stop()
	delivered := 0
	for b := make([]byte, 64); ; delivered++ {
		if _, err := unix.Read(h.server, b); err != nil {
			break
		}
	}
	if delivered > 0 {
		t.Errorf("%d of %d denied packets were delivered in %d detachments", delivered, sent.Load(), rounds)
	}
}
