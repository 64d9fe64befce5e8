package fqdn

import (
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/fqdn/dns"
)

// TestIPMapsToNameThatPodLastQueried checks that NamesOf ignores CNAME targets, names with control characters, other
// pods and pods that are no longer monitored, and that the stored names are bounded.
func TestIPMapsToNameThatPodLastQueried(t *testing.T) {
	tracker := New(slog.New(slog.DiscardHandler), &fakeSets{}, nil)
	tracker.SetClients(dualStackMonitoredPod("example.com"))
	pod, address := netip.MustParseAddr("10.244.1.5"), netip.MustParseAddr("203.0.113.7")
	for _, tt := range []struct {
		names []policy.Domain
		want  string
	}{
		{nil, ""},
		{[]policy.Domain{"api.example.org", "edge.example.net"}, "api.example.org"},
		{[]policy.Domain{"www.example.org"}, "www.example.org"},
		{[]policy.Domain{"\x1b[2j.example.org"}, "www.example.org"},
	} {
		var records []dns.Record
		for _, name := range tt.names {
			records = append(records, dns.Record{Name: name, Address: address})
		}
		tracker.handleResponse(t.Context(), pod, records)
		if got := tracker.NamesOf(pod, address, time.Now()).Domain; got != tt.want {
			t.Errorf("after a response with names %q: NamesOf = %q, want %q", tt.names, got, tt.want)
		}
	}
	if got := tracker.NamesOf(netip.MustParseAddr("10.244.1.6"), address, time.Now()).Domain; got != "" {
		t.Errorf("another pod: NamesOf = %q, want none", got)
	}
	for i := range 1000 {
		tracker.handleResponse(t.Context(), pod, []dns.Record{{Name: policy.Domain(fmt.Sprintf("n%d.example.org", i)), Address: netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)})}})
	}
	if n := len(tracker.podCaches[""].recentAnswers); n > maxRecentAnswers {
		t.Errorf("stored names for %d IPs, want at most %d", n, maxRecentAnswers)
	}
	tracker.SetClients(map[netip.Addr]compile.DNSClient{})
	if got := tracker.NamesOf(pod, address, time.Now()).Domain; got != "" {
		t.Errorf("pod no longer monitored: NamesOf = %q, want none", got)
	}
}

func TestAnswerExpiresAfterTTLAndGracePeriod(t *testing.T) {
	tracker := New(slog.New(slog.DiscardHandler), &fakeSets{}, nil)
	tracker.SetClients(dualStackMonitoredPod("example.com"))
	pod, address, before := netip.MustParseAddr("10.244.1.5"), netip.MustParseAddr("203.0.113.7"), time.Now()
	answer := dns.Record{Name: "api.example.org", Address: address}
	tracker.handleResponse(t.Context(), pod, []dns.Record{answer})
	late := time.Now().Add(lifetimeOf(answer) + time.Second)
	if tracker.AnswerExpired(pod, "api.example.org", address, before.Add(ttlGrace)) {
		t.Error("the answer expired within the grace period")
	}
	if !tracker.AnswerExpired(pod, "api.example.org", address, late) {
		t.Error("the answer has not expired after its lifetime")
	}
	if tracker.AnswerExpired(pod, "www.example.org", address, late) {
		t.Error("an unknown answer has expired")
	}
}

func TestRotatingNameDoesNotDisplaceNameThatWasResolvedOnce(t *testing.T) {
	tracker := New(slog.New(slog.DiscardHandler), &fakeSets{}, nil)
	tracker.SetClients(dualStackMonitoredPod("example.com"))
	pod, database := netip.MustParseAddr("10.244.1.5"), netip.MustParseAddr("203.0.113.7")
	tracker.handleResponse(t.Context(), pod, []dns.Record{{Name: "db.example.org", Address: database}})
	for i := range 4 * maxRecentAnswers {
		tracker.handleResponse(t.Context(), pod, []dns.Record{{Name: "s3.example.org", Address: netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)})}})
	}
	if got := tracker.NamesOf(pod, database, time.Now()).Domain; got != "db.example.org" {
		t.Errorf("NamesOf = %q, want db.example.org", got)
	}
}

func TestNamesOfReturnsTheCNAMEChain(t *testing.T) {
	pod, address := netip.MustParseAddr("10.244.1.5"), netip.MustParseAddr("203.0.113.7")
	for _, c := range []struct{ chain, want string }{
		{"db.shop.svc.cluster.local db.example.com edge.example.net", "db.shop.svc.cluster.local [db.example.com edge.example.net]"},
		{"pay.example.com.shop.svc.cluster.local pay.example.com", "pay.example.com [pay.example.com.shop.svc.cluster.local]"},
	} {
		tracker := New(slog.New(slog.DiscardHandler), &fakeSets{}, nil)
		tracker.SetClients(dualStackMonitoredPod())
		tracker.handleResponse(t.Context(), pod, []dns.Record{{Name: "unrelated.example.org", Address: address}})
		var records []dns.Record
		for name := range strings.FieldsSeq(c.chain) {
			records = append(records, dns.Record{Name: policy.Domain(name), Address: address})
		}
		tracker.handleResponse(t.Context(), pod, records)
		if got := tracker.NamesOf(pod, address, time.Now()); got.Domain+" ["+got.Aliases+"]" != c.want || got.OtherDomains != "unrelated.example.org" {
			t.Errorf("got %#v, want %s and one other domain", got, c.want)
		}
	}
}

func TestNameWithValidAnswerIsPreferred(t *testing.T) {
	tracker := New(slog.New(slog.DiscardHandler), &fakeSets{}, nil)
	tracker.SetClients(dualStackMonitoredPod())
	pod, address := netip.MustParseAddr("10.244.1.5"), netip.MustParseAddr("203.0.113.7")
	tracker.handleResponse(t.Context(), pod, []dns.Record{{Name: "long.example.org", Address: address, TTL: time.Hour}})
	tracker.handleResponse(t.Context(), pod, []dns.Record{{Name: "short.example.org", Address: address}})
	if got := tracker.NamesOf(pod, address, time.Now().Add(2*ttlGrace)); got != (flow.Endpoint{Domain: "long.example.org"}) {
		t.Errorf("got %#v, want only long.example.org", got)
	}
}
