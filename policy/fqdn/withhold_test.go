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
		l := New(slog.New(slog.DiscardHandler), &fakeSets{addedByTimeout: map[time.Duration]int{}}, func(dns.ResponseFunc, func(dns.MissedResponse)) (DNSTap, error) { return dnsTap, nil })
		ctx, stop := context.WithCancel(t.Context())
		go func() { _ = l.Run(ctx) }()
		l.SetClients(dualStackMonitoredPod("*.example.com", "new.example.org"))
		pod := netip.MustParseAddr("10.244.1.5")
		resolve := func(address string, chain ...policy.Domain) {
			var records []dns.Record
			for _, name := range chain {
				records = append(records, dns.Record{Name: name, Address: netip.MustParseAddr(address)})
			}
			l.handleResponse(ctx, pod, records)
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
	l := New(slog.New(slog.DiscardHandler), &fakeSets{}, nil)
	pod := netip.MustParseAddr("10.244.1.5")
	l.SetClients(map[netip.Addr]compile.DNSClient{pod: {Addresses: []netip.Addr{pod}, RecordOnly: true}})
	var filter filterTap
	if err := l.applyFilter(&filter); err != nil || !slices.Equal(filter.audience.Undelayed, []netip.Addr{pod}) {
		t.Errorf("got the filter %+v and the error %v, want an undelayed pod", filter.audience, err)
	}
	l.recordMissed(dns.MissedResponse{Pod: pod, RateLimited: true})
	if got := agentapi.ProblemTexts(l.Diagnostics()); len(got) > 0 {
		t.Errorf("got the problems %q", got)
	}
}

type filterTap struct {
	fakeTap
	audience dns.CaptureFilter
}

func (f *filterTap) SetFilter(a dns.CaptureFilter) error { f.audience = a; return nil }
