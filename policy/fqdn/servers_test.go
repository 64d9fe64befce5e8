package fqdn

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/fqdn/dns"
)

// TestOnlyClusterAndNodeDNSServersAreTrustedIfDNSServiceExists checks that the trusted DNS servers are deduplicated,
// and that every server is trusted if the cluster has no DNS Service.
func TestOnlyClusterAndNodeDNSServersAreTrustedIfDNSServiceExists(t *testing.T) {
	list := func(all ...string) (out []netip.Addr) {
		for _, a := range all {
			out = append(out, netip.MustParseAddr(a))
		}
		return out
	}
	for name, c := range map[string]struct {
		cluster, nodeResolvers []netip.Addr
		want                   dns.CaptureFilter
	}{
		"all":                    {list("10.96.0.10", "10.244.0.2"), list("192.0.2.53", "10.244.0.2"), dns.CaptureFilter{Servers: list("10.96.0.10", "10.244.0.2", "192.0.2.53")}},
		"no cluster DNS Service": {nil, list("192.0.2.53"), dns.CaptureFilter{Servers: list("192.0.2.53"), AnyServer: true}},
	} {
		t.Run(name, func(t *testing.T) {
			if d := cmp.Diff(c.want, Servers{Known: true, Cluster: c.cluster, Node: c.nodeResolvers}.captureFilter(), cmpopts.EquateComparable(netip.Addr{}), cmpopts.SortSlices(netip.Addr.Less)); d != "" {
				t.Errorf("filter (-want +got)\n%s", d)
			}
		})
	}
}

// TestEveryDNSServerIsTrustedUntilServersAreKnown checks the filter that the tap receives before and after SetServers.
func TestEveryDNSServerIsTrustedUntilServersAreKnown(t *testing.T) {
	filter := make(chan dns.CaptureFilter, 8)
	tracker := New(slog.New(slog.DiscardHandler), &fakeSets{}, func(dns.ResponseFunc, func(dns.MissedResponse)) (DNSTap, error) {
		return filterRecordingTap{filter}, nil
	})
	go func() { _ = tracker.Run(t.Context()) }()
	tracker.SetClients(dualStackMonitoredPod("example.com"))
	if a := <-filter; !a.AnyServer || len(a.Pods) != 2 {
		t.Errorf("before SetServers: got filter %+v, want any server and two pod IPs", a)
	}
	server := netip.MustParseAddr("10.96.0.10")
	for range 2 { // the second call must not update the tap
		tracker.SetServers(Servers{Known: true, Cluster: []netip.Addr{server}})
	}
	if a := <-filter; a.AnyServer || len(a.Pods) != 2 || len(a.Servers) != 1 || a.Servers[0] != server {
		t.Errorf("after SetServers: got filter %+v, want one server and two pod IPs", a)
	}
	if len(filter) > 0 {
		t.Errorf("got filter update %+v although nothing changed", <-filter)
	}
}

// TestUninspectedResponsesAreReportedOnceAndExpire checks that there is one problem and one log line per untrusted
// server and per rate-limited pod, up to maxProblems.
func TestUninspectedResponsesAreReportedOnceAndExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		logged := lineCounter(0)
		p := New(slog.New(slog.NewTextHandler(&logged, nil)), &fakeSets{}, nil).missedResponses
		pod, other, server := netip.MustParseAddr("10.244.1.5"), netip.MustParseAddr("10.244.1.6"), netip.MustParseAddr("192.0.2.53")
		for _, missed := range []dns.MissedResponse{{Server: server, Pod: pod}, {Server: server, Pod: other}, {Server: server, Pod: pod, RateLimited: true}, {Server: pod, Pod: pod, RateLimited: true}} {
			p.record(missedResponse{MissedResponse: missed})
		}
		want := []string{
			"DNSRateExceeded: pod 10.244.1.5 receives DNS responses faster than the agent inspects them",
			"DNSServerUntrusted: pod 10.244.1.5 uses the untrusted DNS server 192.0.2.53",
		}
		var got []string
		for _, problem := range p.problems() {
			got = append(got, string(problem.Code)+": "+problem.Detail)
		}
		if !slices.Equal(slices.Sorted(slices.Values(got)), want) || logged != 2 {
			t.Errorf("got %d log lines and problems %q, want 2 and %q", logged, got, want)
		}
		for i := range 1000 {
			p.record(missedResponse{dns.MissedResponse{Server: netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), Pod: pod}, fmt.Sprint("n", i/100)})
			if i == 99 && len(p.lastSeen) != len(want)+maxProblemsPerNamespace {
				t.Errorf("got %d problems after 100 of one namespace, want %d", len(p.lastSeen), len(want)+maxProblemsPerNamespace)
			}
		}
		if n := len(p.problems()); n != maxProblems || int(logged) != maxProblems {
			t.Errorf("got %d problems and %d log lines for 1000 servers, want %d of each", n, logged, maxProblems)
		}
		time.Sleep(problemTTL + time.Second)
		if got := p.problems(); len(got) > 0 {
			t.Errorf("after problemTTL: got problems %q, want none", got)
		}
	})
}

// filterRecordingTap is a fake DNSTap that sends each filter it receives to a channel.
type filterRecordingTap struct{ filters chan dns.CaptureFilter }

func (f filterRecordingTap) SetFilter(filter dns.CaptureFilter) error {
	f.filters <- filter
	return nil
}
func (f filterRecordingTap) Run(ctx context.Context) error { <-ctx.Done(); return nil }
func (f filterRecordingTap) Close() error                  { return nil }
func (filterRecordingTap) CatchUp(context.Context)         {}

func (filterRecordingTap) Withhold(map[netip.Addr][]policy.Domain, time.Duration) error { return nil }
