package fqdn

import (
	"context"
	"log/slog"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/fqdn/dns"
	"github.com/kithnet/kith/policy/ruleset"
)

// answersV1 is a file of version 1, with the times of a synctest bubble.
const answersV1 = `{"version":1,"pods":{"kith0":{"namespaceDomains":["kept.example"],"answers":[
{"name":"kept.example","address":"203.0.113.6","expiresAt":"2000-01-01T00:10:00Z","queriedAt":"1999-12-31T23:59:00Z"},
{"name":"valid.example","address":"203.0.113.7","expiresAt":"2000-01-01T00:10:00Z","queriedAt":"1999-12-31T23:59:00Z"},
{"name":"expired.example","address":"203.0.113.8","expiresAt":"1999-12-31T23:00:00Z"},
{"name":"future.example","address":"203.0.113.9","expiresAt":"2030-01-01T00:00:00Z"}]}}}`

func podWithDomains(hostInterface string, domains ...policy.Domain) map[netip.Addr]compile.DNSClient {
	return map[netip.Addr]compile.DNSClient{podIP(0): {Interface: hostInterface, Namespace: "a", Addresses: []netip.Addr{podIP(0)}, NamespaceDomains: domains}}
}

func restartedTracker(t *testing.T, previous string, sets SetWriter) *Tracker {
	t.Helper()
	tracker := New(slog.New(slog.DiscardHandler), sets, nil)
	if err := tracker.PersistAnswers([]byte(previous), nil); err != nil {
		t.Fatal(err)
	}
	return tracker
}

// TestSavedAnswersApplyToDomainsGainedAcrossRestart also checks that the IPs of an unchanged domain are not written
// again, because the kernel may have them from a later answer.
func TestSavedAnswersApplyToDomainsGainedAcrossRestart(t *testing.T) {
	widened := podWithDomains("kith0", "expired.example", "future.example", "kept.example", "valid.example")
	applied := map[string]time.Duration{
		"dns4_a/valid.example": 10 * time.Minute, "dns4_a/future.example": maxTTL + ttlGrace,
		"active4_a/valid.example": ruleset.DynamicSetTimeout, "active4_a/future.example": ruleset.DynamicSetTimeout, "active4_a/expired.example": ruleset.DynamicSetTimeout,
	}
	for _, tt := range []struct {
		name  string
		steps []map[netip.Addr]compile.DNSClient
		want  map[string]time.Duration
	}{
		{"while the agent was down", []map[netip.Addr]compile.DNSClient{widened}, applied},
		{"after the restart", []map[netip.Addr]compile.DNSClient{podWithDomains("kith0", "kept.example"), widened}, applied},
		{"another pod with the same IP", []map[netip.Addr]compile.DNSClient{podWithDomains("kith1", "valid.example")}, map[string]time.Duration{}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				sets := sizeLimitedSets{}
				tracker := restartedTracker(t, answersV1, sets)
				for _, pods := range tt.steps {
					tracker.SetClients(pods)
				}
				got := map[string]time.Duration{}
				for name, set := range sets {
					for _, until := range set {
						got[name] = time.Until(until)
					}
				}
				if d := cmp.Diff(tt.want, got); d != "" {
					t.Errorf("timeouts by set (-want +got)\n%s", d)
				}
			})
		})
	}
}

// idleTap is a DNSTap that intercepts nothing.
type idleTap struct{}

func (idleTap) SetFilter(dns.CaptureFilter) error { return nil }
func (idleTap) Run(ctx context.Context) error     { <-ctx.Done(); return nil }
func (idleTap) Close() error                      { return nil }
func (idleTap) CatchUp(context.Context)           {}

func (idleTap) Withhold(map[netip.Addr][]policy.Domain, time.Duration) error { return nil }

func TestAnswersAreSavedAfterChangesAndAtShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var file atomic.Value
		var writes atomic.Int32
		tracker := New(slog.New(slog.DiscardHandler), sizeLimitedSets{}, func(dns.ResponseFunc, func(dns.MissedResponse)) (DNSTap, error) { return idleTap{}, nil })
		if err := tracker.PersistAnswers(nil, func(text []byte) error { file.Store(string(text)); writes.Add(1); return nil }); err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go tracker.Run(ctx)
		tracker.SetClients(podWithDomains("kith0"))
		for i, next := range []func(){func() { time.Sleep(time.Hour) }, stop} {
			address := netip.AddrFrom4([4]byte{203, 0, 113, byte(i)})
			tracker.handleResponse(t.Context(), podIP(0), []dns.Record{{Name: "db.example", Address: address}, {Name: "target.example", Address: address}})
			next()
			synctest.Wait()
			if got := int(writes.Load()); got != i+1 {
				t.Fatalf("step %d: got %d writes, want %d", i, got, i+1)
			}
			restarted := restartedTracker(t, file.Load().(string), sizeLimitedSets{})
			restarted.SetClients(podWithDomains("kith0"))
			if got := restarted.NamesOf(podIP(0), address, time.Now()).Domain; got != "db.example" {
				t.Errorf("step %d: after a restart, NamesOf = %q, want db.example", i, got)
			}
		}
	})
}

func TestDamagedOrNewerAnswersAreRefused(t *testing.T) {
	for _, text := range []string{answersV1[:100], "\x00\x00", `{"version":2}`, "{}"} {
		if err := New(slog.New(slog.DiscardHandler), sizeLimitedSets{}, nil).PersistAnswers([]byte(text), nil); err == nil {
			t.Errorf("PersistAnswers(%q) succeeded", text)
		}
	}
}

func FuzzSavedAnswersStayWithinLimits(f *testing.F) {
	f.Add(answersV1)
	f.Add(`{"version":1,"pods":{"kith0":{"answers":[{"name":"valid.example","expiresAt":"9999-01-01T00:00:00Z"}]}}}`)
	f.Fuzz(func(t *testing.T, text string) {
		sets := sizeLimitedSets{}
		tracker := New(slog.New(slog.DiscardHandler), sets, nil)
		_ = tracker.PersistAnswers([]byte(text), nil) // the tracker must work after an error too
		tracker.SetClients(podWithDomains("kith0", "valid.example"))
		for name, set := range sets {
			for _, until := range set {
				if len(set) > maxRecentAnswers || time.Until(until) > maxTTL+ttlGrace {
					t.Fatalf("set %s has %d elements, one of which expires at %v", name, len(set), until)
				}
			}
		}
	})
}
