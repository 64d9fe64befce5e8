package fqdn

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/fqdn/dns"
)

// withholdingTap is a fakeTap that keeps the argument of Withhold.
type withholdingTap struct {
	fakeTap
	withheld map[netip.Addr][]policy.Domain
}

func (w *withholdingTap) Withhold(names map[netip.Addr][]policy.Domain, _ time.Duration) error {
	w.withheld = names
	return nil
}

func TestStoppingAgentWithholdsAnswersThatWouldBeBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dnsTap := &withholdingTap{fakeTap: fakeTap{make(chan []netip.Addr, 8)}}
		tracker := New(slog.New(slog.DiscardHandler), &fakeSets{addedByTimeout: map[time.Duration]int{}}, func(dns.ResponseFunc, func(dns.MissedResponse)) (DNSTap, error) { return dnsTap, nil })
		ctx, stop := context.WithCancel(t.Context())
		go func() { _ = tracker.Run(ctx) }()
		tracker.SetClients(dualStackMonitoredPod("*.example.com", "new.example.org"))
		pod := netip.MustParseAddr("10.244.1.5")
		resolve := func(address string, chain ...policy.Domain) {
			var records []dns.Record
			for _, name := range chain {
				records = append(records, dns.Record{Name: name, Address: netip.MustParseAddr(address)})
			}
			tracker.handleResponse(ctx, pod, records)
			time.Sleep(time.Second)
		}
		resolve("203.0.113.1", "expired.example.com")
		time.Sleep(ttlGrace)
		resolve("203.0.113.2", "stable.example.com")
		resolve("2001:db8::2", "stable.example.com")
		for _, address := range []string{"203.0.113.3", "203.0.113.4"} {
			resolve(address, "s3.shop.svc.cluster.local", "rotating.example.com")
			resolve(address, "no-rule.example.net")
		}
		stop()
		synctest.Wait()
		want := []policy.Domain{"expired.example.com", "new.example.org", "s3.shop.svc.cluster.local"}
		if got := dnsTap.withheld[pod]; !slices.Equal(got, want) {
			t.Errorf("withheld %q, want %q", got, want)
		}
	})
}

func TestPodWithoutRulesIsNeitherDelayedNorReported(t *testing.T) {
	tracker := New(slog.New(slog.DiscardHandler), &fakeSets{}, nil)
	pod := netip.MustParseAddr("10.244.1.5")
	tracker.SetClients(map[netip.Addr]compile.DNSClient{pod: {Addresses: []netip.Addr{pod}, RecordOnly: true}})
	var filter filterTap
	if err := tracker.applyFilter(&filter); err != nil || !slices.Equal(filter.audience.UndelayedIPs, []netip.Addr{pod}) {
		t.Errorf("got the filter %+v and the error %v, want an undelayed pod", filter.audience, err)
	}
	tracker.recordMissed(dns.MissedResponse{Pod: pod, RateLimited: true})
	if got := agentapi.ProblemTexts(tracker.Problems()); len(got) > 0 {
		t.Errorf("got the problems %q", got)
	}
}

type filterTap struct {
	fakeTap
	audience dns.CaptureFilter
}

func (f *filterTap) SetFilter(filter dns.CaptureFilter) error { f.audience = filter; return nil }
