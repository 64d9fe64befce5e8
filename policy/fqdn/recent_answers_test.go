package fqdn

import (
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/fqdn/dns"
	"github.com/kithnet/kith/policy/ruleset"
)

// TestEarlierAnswersApplyToNewDomains follows a policy from audit mode, in which its pod has no domains, to
// enforcement. Every answer must keep its open connections, and only a valid one may allow new connections.
func TestEarlierAnswersApplyToNewDomains(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sets, pod := sizeLimitedSets{}, compile.DNSClient{Interface: "kith0", Namespace: "a", Addresses: []netip.Addr{podIP(0)}}
		tracker := New(slog.New(slog.DiscardHandler), sets, nil)
		tracker.SetClients(map[netip.Addr]compile.DNSClient{podIP(0): pod})
		address := netip.MustParseAddr("203.0.113.7")
		tracker.handleResponse(t.Context(), podIP(0), []dns.Record{
			{Name: "valid.example", Address: address, TTL: 10 * time.Minute}, {Name: "expired.example", Address: address}, {Name: "other.example", Address: address, TTL: time.Hour},
		})
		time.Sleep(2 * ttlGrace)
		pod.NamespaceDomains = []policy.Domain{"expired.example", "valid.example"}
		tracker.SetClients(map[netip.Addr]compile.DNSClient{podIP(0): pod})
		got := map[string]time.Duration{}
		for name, set := range sets {
			for _, until := range set {
				got[name] = time.Until(until)
			}
		}
		want := map[string]time.Duration{
			"dns4_a/valid.example": 9 * time.Minute, "active4_a/valid.example": ruleset.DynamicSetTimeout, "active4_a/expired.example": ruleset.DynamicSetTimeout,
		}
		if d := cmp.Diff(want, got); d != "" {
			t.Errorf("timeouts by set (-want +got)\n%s", d)
		}
		resolveMany(t, tracker, podIP(0), manyRecords(0, 4*maxRecentAnswers))
		if answers := tracker.podCaches["kith0"].recentAnswers; len(answers) > maxRecentAnswers || answers[resolvedName{"other.example", address}].expiresAt.IsZero() {
			t.Errorf("got %d answers after a flood, want at most %d with the longest-lived one", len(answers), maxRecentAnswers)
		}
	})
}
