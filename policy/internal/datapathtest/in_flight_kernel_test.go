//go:build kernel

package datapathtest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/internal/transition"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

// floodCount is the number of datagrams that a flood has sent and delivered on one connection.
type floodCount struct{ sent, delivered int }

// startFlood sends datagrams on a denied and an allowed connection as fast as it can, until the returned function is
// called. It limits the datagrams in transit on the allowed connection, so that the socket buffer cannot overflow and
// any loss must be caused by the rules.
func (l *lab) startFlood(denied, allowed socketPair) (stop func() (ofDenied, ofAllowed floodCount)) {
	const maxInTransit = 64
	var ofDenied, ofAllowed floodCount
	buffer := make([]byte, 64)
	send := func(h socketPair, count *floodCount) {
		if _, err := unix.Write(h.client, buffer); err == nil {
			count.sent++
		}
	}
	receive := func(h socketPair, count *floodCount) {
		for _, err := unix.Read(h.server, buffer); err == nil; _, err = unix.Read(h.server, buffer) {
			count.delivered++
		}
	}
	ctx, cancel := context.WithCancel(l.Context())
	var sender sync.WaitGroup
	started := make(chan struct{})
	sender.Go(func() {
		send(denied, &ofDenied)
		close(started)
		for ctx.Err() == nil {
			for range 8 {
				send(denied, &ofDenied)
				if ofAllowed.sent-ofAllowed.delivered < maxInTransit {
					send(allowed, &ofAllowed)
				}
			}
			receive(allowed, &ofAllowed)
		}
	})
	<-started // with one CPU, the caller could otherwise finish before the sender runs
	l.Cleanup(func() { cancel(); sender.Wait() })
	return func() (floodCount, floodCount) {
		cancel()
		sender.Wait()
		must(l, "drain", nft.Drain())
		// Send one final datagram. Datagrams arrive in order, so once the final one has arrived, no earlier one is
		// still in transit.
		send(allowed, &ofAllowed)
		for range 200 {
			if receive(allowed, &ofAllowed); ofAllowed.delivered == ofAllowed.sent {
				break
			}
			must(l, "drain", nft.Drain())
		}
		receive(denied, &ofDenied)
		return ofDenied, ofAllowed
	}
}

// floodCase defines two cluster states, "a" and "b", that a test switches between. In both states pod1 may reach pod0,
// and pod2 may not.
type floodCase struct {
	name          string
	costPerChange int // relative cost of one state change; the test divides its number of commits by this value
	modify        func(c *policy.Cluster, state string)
}

func floodCases() []floodCase {
	peer := func(namespaces, pods labels.Set) policy.Peer {
		return policy.Peer{Namespaces: labels.SelectorFromSet(namespaces), Pods: labels.SelectorFromSet(pods)}
	}
	adminDeny := func(name string, namespaces labels.Set, from policy.Peer) policy.Policy {
		return policy.Policy{
			Tier: policy.Admin, Name: name, Namespaces: labels.SelectorFromSet(namespaces), Subject: labels.Everything(),
			Ingress: &policy.Rules{{Action: policy.Deny, AllPorts: true, Peers: []policy.Peer{from}}},
		}
	}
	label := func(c *policy.Cluster, pod int, key, value string) {
		c.Pods[pod].Labels = maps.Clone(c.Pods[pod].Labels)
		c.Pods[pod].Labels[key] = value
	}
	return []floodCase{
		{"SecondPolicy", 1, func(c *policy.Cluster, state string) {
			c.Policies = []policy.Policy{isolatingPolicy("pod0", policy.Ingress, allowPod("pod1"))}
			if second := isolatingPolicy("pod0", policy.Ingress, allowPod("pod3")); state == "b" {
				second.Name = "second"
				c.Policies = append(c.Policies, second)
			}
		}},
		{"RelabelClients", 1, func(c *policy.Cluster, state string) {
			label(c, 2, "tenant", "denied")
			label(c, 1, "state", state)
			label(c, 2, "state", state)
			c.Policies = []policy.Policy{adminDeny("deny", nil, peer(nil, labels.Set{"tenant": "denied"}))}
		}},
		{"RelabelNamespaces", 10, func(c *policy.Cluster, state string) {
			label(c, 2, "tenant", "denied")
			for i := range c.Namespaces {
				c.Namespaces[i].Labels = map[string]string{"state": state}
			}
			for _, s := range []string{"a", "b"} {
				c.Policies = append(c.Policies, adminDeny(s, labels.Set{"state": s}, peer(labels.Set{"state": s}, labels.Set{"tenant": "denied"})))
			}
		}},
		{"DenialChangesDirection", 1, func(c *policy.Cluster, state string) {
			c.Policies = []policy.Policy{isolatingPolicy("pod0", policy.Ingress, allowPod("pod1"))}
			if state == "b" {
				c.Policies = []policy.Policy{isolatingPolicy("pod2", policy.Egress)}
			}
		}},
	}
}

// TestRulesetUpdatesUnderFloodLeakNoPacket switches between two rulesets under heavy traffic, and checks that no packet
// that both rulesets deny is delivered.
func TestRulesetUpdatesUnderFloodLeakNoPacket(t *testing.T) {
	for _, c := range floodCases() {
		t.Run(c.name, func(t *testing.T) {
			l := newLab(t)
			l.fastPathOff = true
			l.enforcePolicies()
			denied := l.connectUDP(l.newFlow(l.pods[2].endpoint, l.pods[0].endpoint, 0, identity.UDP, 80), 20000)
			allowed := l.connectUDP(l.newFlow(l.pods[1].endpoint, l.pods[0].endpoint, 0, identity.UDP, 81), 20001)
			l.expectTraffic("before the policies", true, denied, allowed)
			var rulesets [2]ruleset.Ruleset
			for i, state := range []string{"a", "b"} {
				cluster := l.cluster()
				c.modify(&cluster, state)
				rulesets[i] = compiletest.Compile(l.compilerInput(cluster))
			}
			nfttest.Reconcile(t, l.table, rulesets[0])
			changes := [2]ruleset.Transaction{ruleset.Diff(rulesets[0], rulesets[1]), ruleset.Diff(rulesets[1], rulesets[0])}

			stop, commits := l.startFlood(denied, allowed), testscale.Count(t, 200)/c.costPerChange
			for i := range commits {
				must(t, "apply", l.table.Apply(t.Context(), changes[i%2]))
				// Pause after every other change, to cover two paths. A pause usually lets the cleanup delete the
				// chains that are no longer used, so the next change creates them again. Without a pause, the next
				// change reuses those chains.
				if i%2 == 0 {
					must(t, "drain", errors.Join(nft.Drain(), nft.Drain()))
				}
			}
			ofDenied, ofAllowed := stop()
			t.Logf("%d commits; denied: %+v, allowed: %+v", commits, ofDenied, ofAllowed)
			if ofDenied.delivered > 0 || ofDenied.sent == 0 {
				t.Errorf("got %d of %d denied packets delivered, want none", ofDenied.delivered, ofDenied.sent)
			}
			// Before Linux 6.17, a preempted map lookup can miss an element that is being replaced. The packet then
			// matches no verdict and is dropped in the chain in_isolated, so tolerate as many lost packets as that
			// chain counted.
			counted, err := nft.NewCounterReader(nft.Option{NamespaceFD: int(l.router.ns)}).Read()
			must(t, "read the counters", err)
			missed := 0
			for _, rule := range counted {
				if rule.Chain == "in_isolated" {
					missed += int(rule.Packets)
				}
			}
			if lost := ofAllowed.sent - ofAllowed.delivered; lost > missed || missed > toleratedLookupMisses(t, commits) {
				t.Errorf("got %d of %d allowed packets lost and %d packets without a verdict, want none", lost, ofAllowed.sent, missed)
			}
		})
	}
}

// toleratedLookupMisses returns how many map lookups the running kernel may miss during a number of commits.
func toleratedLookupMisses(t *testing.T, commits int) int {
	var system unix.Utsname
	must(t, "read the kernel's release", unix.Uname(&system))
	var major, minor int
	_, err := fmt.Sscanf(unix.ByteSliceToString(system.Release[:]), "%d.%d", &major, &minor)
	must(t, "parse the kernel's release", err)
	if major > 6 || major == 6 && minor >= 17 {
		return 0
	}
	return 1 + commits/200
}

// cancelAfterCommits is a context that reports cancellation after a given number of nftables commits. It relies on
// Table.Apply calling Err exactly once before each commit.
type cancelAfterCommits struct {
	context.Context
	remaining *int
}

func (c cancelAfterCommits) Err() error {
	if *c.remaining--; *c.remaining < 0 {
		return context.Canceled
	}
	return nil
}

// TestInterruptedUpdateKeepsVerdicts uses an update so large that it takes several commits and builds temporary copies
// of sets and chains. It interrupts the update after each commit in turn, as a crash would. The verdicts must stay the
// same, and the next write must finish the update.
func TestInterruptedUpdateKeepsVerdicts(t *testing.T) {
	l := newLab(t, nft.Option{MaxBatchBytes: 32 << 10})
	l.fastPathOff = true
	l.enforcePolicies()
	denied := l.connectUDP(l.newFlow(l.pods[2].endpoint, l.pods[0].endpoint, 0, identity.UDP, 80), 20000)
	allowed := l.connectUDP(l.newFlow(l.pods[1].endpoint, l.pods[0].endpoint, 0, identity.UDP, 81), 20001)
	l.expectTraffic("before the policies", true, denied, allowed)
	compiled := func(state string) ruleset.Ruleset {
		cluster := l.cluster()
		floodCases()[2].modify(&cluster, state)
		return compiletest.Compile(l.compilerInput(cluster))
	}
	for limit := 0; ; limit++ {
		nfttest.Reconcile(t, l.table, compiled("a"))
		nfttest.CheckRuleset(t, l.table, compiled("a"))
		var err error
		for attempt := range 4 {
			err = l.table.Apply(cancelAfterCommits{t.Context(), new(limit)}, ruleset.Diff(nfttest.MustRead(t, l.table), compiled("b")))
			if err != nil && !errors.Is(err, context.Canceled) {
				t.Fatal(err)
			}
			when := fmt.Sprintf("attempt %d, stopped after %d commits", attempt, limit)
			l.expectTraffic(when, true, allowed)
			l.expectTraffic(when, false, denied)
			if attempt == 0 && err == nil {
				if limit < 5 {
					t.Errorf("got an update of %d commits, want one through copies", limit)
				}
				return
			}
		}
		copies := slices.DeleteFunc(slices.Collect(maps.Keys(nfttest.MustRead(t, l.table).Sets)), func(name string) bool {
			return name == ruleset.MapIdentity4 || transition.OriginalName(name) != ruleset.MapIdentity4
		})
		if len(copies) > 2 {
			t.Errorf("stopped after %d commits: got the copies %v, want at most two", limit, copies)
		}
	}
}
