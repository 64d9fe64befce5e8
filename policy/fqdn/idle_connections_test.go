package fqdn

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/fqdn/dns"
	"github.com/kithnet/kith/policy/ruleset"
)

// idleKernel is a SetWriter with expiring elements, and a ConntrackTable. No packet refreshes its elements.
type idleKernel struct {
	mu           sync.Mutex
	expiresAt    map[ruleset.ElementChange]time.Time
	entries      []conntrack.Connection
	reads, dumps int
	failingDumps int // the number of initial conntrack dumps that fail
}

func newIdleKernel() *idleKernel {
	return &idleKernel{expiresAt: map[ruleset.ElementChange]time.Time{}}
}

func (k *idleKernel) AddWithTimeout(_ context.Context, elements map[ruleset.ElementChange]time.Duration) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	for e, timeout := range elements {
		k.expiresAt[e] = time.Now().Add(timeout)
	}
	return nil
}

func (*idleKernel) Delete([]ruleset.ElementChange) error { return nil }

func (k *idleKernel) RemainingTimeouts(set string) (map[ruleset.ElementChange]time.Duration, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.reads++
	out := map[ruleset.ElementChange]time.Duration{}
	for e, at := range k.expiresAt {
		if e.Set == set && k.has(e) {
			out[e] = time.Until(at)
		}
	}
	return out, nil
}

func (k *idleKernel) Each(do func(conntrack.Connection, func() conntrack.EntryKey)) error {
	if k.dumps++; k.dumps <= k.failingDumps {
		return errors.New("no buffer space")
	}
	for _, c := range k.entries {
		do(c, nil)
	}
	return nil
}

func (k *idleKernel) has(e ruleset.ElementChange) bool { return time.Now().Before(k.expiresAt[e]) }

// connect adds the conntrack entry and the element of a connection from a pod, and returns the element.
func (k *idleKernel) connect(pod int, server string) ruleset.ElementChange {
	c := conntrack.Connection{ClientIP: podIP(pod), ServerIP: netip.MustParseAddr(server)}
	e := compile.OpenConnectionElement(compiletest.AnswerElement("*.example.com", c.ClientIP, c.ServerIP))
	k.entries = append(k.entries, c)
	k.expiresAt[e] = time.Now().Add(ruleset.DynamicSetTimeout)
	return e
}

// runFor runs a tracker with k's conntrack entries, and returns when it has stopped.
func (k *idleKernel) runFor(t *testing.T, tracker *Tracker, d time.Duration) {
	tracker.openTap = func(dns.ResponseFunc, func(dns.MissedResponse)) (DNSTap, error) {
		return filterRecordingTap{make(chan dns.CaptureFilter, 8)}, nil
	}
	tracker.KeepIdleConnections(k)
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	if err := tracker.Run(ctx); err != nil {
		t.Fatal(err)
	}
}

func TestOnlyElementsWithConntrackEntriesAreRenewed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newIdleKernel()
		closed, closedByOtherPod := k.connect(0, "192.0.2.2"), k.connect(1, "192.0.2.1")
		k.entries = nil
		idle, withoutRule, ofOtherRule := k.connect(0, "192.0.2.1"), k.connect(2, "192.0.2.1"), k.connect(0, "192.0.2.3")
		delete(k.expiresAt, ofOtherRule)
		answer := compiletest.AnswerElement("*.example.com", podIP(0), netip.MustParseAddr("192.0.2.1"))
		k.expiresAt[answer] = time.Now().Add(time.Minute)
		k.runFor(t, trackerWithPods(k, "a", "a"), 5*24*time.Hour)
		if !k.has(idle) {
			t.Error("the element of an idle connection expired, want it renewed")
		}
		for name, e := range map[string]ruleset.ElementChange{
			"a closed connection":                            closed,
			"another pod's closed connection to the same IP": closedByOtherPod,
			"a pod that lost its rule":                       withoutRule,
			"a connection that another rule allowed":         ofOtherRule,
			"the expired answer":                             answer,
		} {
			if k.has(e) {
				t.Errorf("got an element for %s, want none", name)
			}
		}
	})
}

func TestIdleConnectionSurvivesHalfAnHourWithoutAgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newIdleKernel()
		idle := k.connect(0, "192.0.2.1")
		for uptime := 59 * time.Second; uptime < 2*time.Hour; uptime += time.Minute {
			k.runFor(t, trackerWithPods(k, "a"), uptime)
			time.Sleep(30 * time.Minute)
			if !k.has(idle) {
				t.Fatalf("the element expired after an agent that ran for %v, want it kept", uptime)
			}
		}
	})
}

func TestIdleConnectionSurvivesFailedConntrackDumps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newIdleKernel()
		k.failingDumps = 2
		idle := k.connect(0, "192.0.2.1")
		k.runFor(t, trackerWithPods(k, "a"), 2*time.Hour)
		if !k.has(idle) {
			t.Error("the element expired, want it renewed by the third attempt")
		}
	})
}

func TestRenewalReadsKernelOnlyWhenNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newIdleKernel()
		withoutRules := trackerWithPods(k)
		withoutRules.SetClients(map[netip.Addr]compile.DNSClient{podIP(0): {Interface: "kith0", RecordOnly: true}})
		k.runFor(t, withoutRules, time.Hour)
		if k.reads+k.dumps != 0 {
			t.Errorf("without domain rules: got %d reads of sets and %d conntrack dumps, want none", k.reads, k.dumps)
		}
		k.connect(0, "192.0.2.1")
		k.connect(0, "192.0.2.2")
		k.runFor(t, trackerWithPods(k, "a"), 65*time.Minute)
		if k.dumps != 2 {
			t.Errorf("got %d conntrack dumps in an idle hour, want 2", k.dumps)
		}
	})
}
