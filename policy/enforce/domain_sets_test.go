package enforce

import (
	"context"
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/fqdn"
	"github.com/kithnet/kith/policy/fqdn/dns"
	"github.com/kithnet/kith/policy/ruleset"
)

// fakeSetWriter sends the elements of each AddWithTimeout call to a channel.
type fakeSetWriter struct {
	learned chan map[ruleset.ElementChange]time.Duration
}

func (w fakeSetWriter) Delete([]ruleset.ElementChange) error { return nil }

func (fakeSetWriter) RemainingTimeouts(string) (map[ruleset.ElementChange]time.Duration, error) {
	return nil, nil
}

func (w fakeSetWriter) AddWithTimeout(_ context.Context, elements map[ruleset.ElementChange]time.Duration) error {
	if len(elements) > 0 {
		w.learned <- elements
	}
	return nil
}

// idleDNSTap is a DNS tap that captures nothing.
type idleDNSTap struct{}

func (idleDNSTap) SetFilter(dns.CaptureFilter) error { return nil }
func (idleDNSTap) Run(ctx context.Context) error     { <-ctx.Done(); return nil }
func (idleDNSTap) Close() error                      { return nil }
func (idleDNSTap) CatchUp(context.Context)           {}

func (idleDNSTap) Withhold(map[netip.Addr][]policy.Domain, time.Duration) error { return nil }

// TestLearnedIPsAreRestoredToRecreatedSets checks that learned IPs are written again, without a new DNS response, after
// another process empties the table and after a domain's sets are recreated.
func TestLearnedIPsAreRestoredToRecreatedSets(t *testing.T) {
	table, p := &memoryTable{}, fakeSetWriter{make(chan map[ruleset.ElementChange]time.Duration, 8)}
	opened := make(chan dns.ResponseFunc, 1)
	tracker := fqdn.New(slog.New(slog.DiscardHandler), p, func(hear dns.ResponseFunc, _ func(dns.MissedResponse)) (fqdn.DNSTap, error) {
		opened <- hear
		return idleDNSTap{}, nil
	})
	go func() { _ = tracker.Run(t.Context()) }()
	e, externalChanges := startEnforcerWithOptions(t, table, Options{DNS: tracker})
	names := func(d policy.Domain) policy.Policy {
		return policy.Policy{
			Tier: policy.Admin, Name: string(d), Namespaces: labels.Everything(), Subject: labels.Everything(),
			Egress: &policy.Rules{{Peers: []policy.Peer{{Domains: []policy.Domain{d}}}, AllPorts: true}},
		}
	}
	change := func(do func(*compile.Compiler)) {
		t.Helper()
		if err := e.Await(t.Context(), do, func(*compile.Compiler) bool { return true }); err != nil {
			t.Fatal(err)
		}
	}
	e.Update(func(c *compile.Compiler) {
		putBaseInput(c)
		putPod(c)
		c.PutAttachment(ConvertAttachment(testAttachment))
		c.PutPolicy(names("a.example"))
		c.PutPolicy(names("b.example"))
	})
	e.MarkSynced()
	for range 2 { // wait twice: a Restore runs after the first wait returns, but before the second does
		change(func(*compile.Compiler) {})
	}
	pod := testAttachment.Addresses[0]
	a := dns.Record{Name: "a.example", Address: netip.MustParseAddr("203.0.113.7"), TTL: time.Hour}
	(<-opened)(t.Context(), pod, []dns.Record{a})
	answer := compiletest.AnswerElement(a.Name, pod, a.Address)
	learns := func(when string) {
		t.Helper()
		select {
		case got := <-p.learned:
			if rest := got[answer]; len(got) != 1 || rest <= 0 || rest > a.TTL+time.Minute {
				t.Errorf("%s: learns %v, want %v", when, got, answer)
			}
		case <-time.After(time.Minute):
			t.Fatalf("%s: nothing is learned", when)
		}
	}
	learns("an answer")
	table.mu.Lock()
	table.current = ruleset.Ruleset{}
	table.mu.Unlock()
	externalChanges <- struct{}{}
	learns("the table was emptied")
	change(func(c *compile.Compiler) { c.DeletePolicy(names("a.example").Key()) })
	change(func(c *compile.Compiler) { c.PutPolicy(names("a.example")) })
	select {
	case got := <-p.learned:
		if open := compile.OpenConnectionElement(answer); len(got) != 1 || got[open] != ruleset.DynamicSetTimeout {
			t.Errorf("the domain was regained: learns %v, want %v", got, open)
		}
	case <-time.After(time.Minute):
		t.Fatal("the domain was regained: nothing is learned")
	}
	learns("the sets were recreated")
	change(func(c *compile.Compiler) { c.PutNamespace(identity.Namespace{Name: "other"}) })
	change(func(*compile.Compiler) {})
	if len(p.learned) > 0 {
		t.Error("IPs were restored although no set was recreated")
	}
}
