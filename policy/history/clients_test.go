package history

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest/testscale"
)

// clientEntry returns an entry as an agent writes it that does not know ClientsByDay.
func clientEntry(seen time.Time, ips ...string) Entry {
	e := Entry{
		Subject: PodEndpoint("shop", "web", "", nil), Peer: Endpoint{Kind: KindExternal, Name: Wildcard},
		Direction: Ingress, Protocol: "TCP", Port: 443, Verdict: Allowed, FirstSeen: seen, LastSeen: seen,
	}
	for _, ip := range ips {
		e.PeerCIDRs = append(e.PeerCIDRs, netip.MustParsePrefix(ip+"/32"))
	}
	return e
}

func historyOf(entries ...Entry) History { return History{Since: testTime(), Entries: entries} }

func TestUndatedClientsExpireAfterAFullRetention(t *testing.T) {
	h := historyOf(clientEntry(testTime(), "192.0.2.1", "198.51.100.1"))
	for _, step := range []struct {
		after time.Duration
		want  int
	}{{day, 2}, {Retention + RefreshInterval, 2}, {Retention + RefreshInterval + day, 1}} {
		now := testTime().Add(step.after)
		h = merge(h, historyOf(clientEntry(now, "192.0.2.1")), now)
		if got := h.Entries[0].PeerCIDRs; len(got) != step.want {
			t.Errorf("after %v: got the clients %v, want %d", step.after, got, step.want)
		}
	}
}

func TestNoClientExpiresWithinTheRetention(t *testing.T) {
	for seed := range testscale.Seeds(t, 5) {
		r := rand.New(rand.NewPCG(seed, 0))
		h, now, lastSeen := historyOf(), testTime(), map[netip.Addr]time.Time{}
		for range 150 {
			now = now.Add(time.Duration(r.IntN(30)) * time.Hour)
			update := historyOf()
			for range 1 + r.IntN(1+r.IntN(12)) {
				ip := netip.AddrFrom4([4]byte{10, byte(r.IntN(3)), byte(r.IntN(4)), byte(r.IntN(9))})
				seen := now.Add(-time.Duration(r.IntN(30)) * time.Hour)
				update.Entries, lastSeen[ip] = append(update.Entries, clientEntry(seen, ip.String())), Later(lastSeen[ip], seen)
			}
			stored := encode(t, merge(h, update, now))
			var err error
			if h, err = Decode(stored); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
			if again := encode(t, merge(h, update, now)); !bytes.Equal(again, stored) {
				t.Fatalf("seed %d: got\n%s\nfrom a repeated merge, want\n%s", seed, again, stored)
			}
			for ip, seen := range lastSeen {
				isListed := slices.ContainsFunc(h.Entries[0].PeerCIDRs, func(p netip.Prefix) bool { return p.Contains(ip) })
				if !isListed && now.Sub(seen) <= Retention {
					t.Fatalf("seed %d: got %v, want it to contain %v, seen %v ago", seed, h.Entries[0].PeerCIDRs, ip, now.Sub(seen))
				}
			}
			if r.IntN(100) == 0 {
				h.Entries[0].ClientsByDay = nil // an object may be stored without the days
			}
		}
	}
}

func TestPrivateClientStaysListedBesideTheInternetUntilItExpires(t *testing.T) {
	h := historyOf(clientEntry(testTime(), "192.168.7.7"))
	for _, step := range []struct {
		after time.Duration
		want  string
	}{{0, "[0.0.0.0/0 192.168.7.7/32]"}, {day, "[0.0.0.0/0 192.168.7.7/32]"}, {Retention + 2*day, "[0.0.0.0/0]"}} {
		now, update := testTime().Add(step.after), historyOf()
		for i := range 2 * MaxPeerCIDRs {
			update.Entries = append(update.Entries, clientEntry(now, fmt.Sprintf("%d.0.2.7", 20+i)))
		}
		var err error
		if h, err = Decode(encode(t, merge(h, update, now))); err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(h.Entries[0].PeerCIDRs); got != step.want {
			t.Errorf("after %v: got the clients %s, want %s", step.after, got, step.want)
		}
	}
}

func TestDatingClientsEvictsNothingFromAFullHistory(t *testing.T) {
	full, update, now := historyOf(), historyOf(), testTime().Add(day)
	for port := range uint16(MaxEntries) {
		e := clientEntry(testTime(), "192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4")
		e.Port = port
		full.Entries = append(full.Entries, e)
	}
	full = merge(full, History{}, now)
	for _, e := range full.Entries {
		e.LastSeen, e.PeerCIDRs = now, e.PeerCIDRs[:1]
		update.Entries = append(update.Entries, e)
	}
	got, err := Decode(encode(t, merge(full, update, now)))
	if err != nil || len(got.Entries) != len(full.Entries) {
		t.Fatalf("got %d entries and the error %v, want %d entries", len(got.Entries), err, len(full.Entries))
	}
	for _, e := range got.Entries {
		if len(e.PeerCIDRs) != 4 {
			t.Fatalf("port %d: got the clients %v, want all four", e.Port, e.PeerCIDRs)
		}
	}
}

func TestDecodeRejectsInvalidClientDays(t *testing.T) {
	for name, days := range map[string][]ClientDay{
		"empty CIDR":    {{testTime(), []netip.Prefix{{}}}},
		"too many days": make([]ClientDay, maxClientDays+1),
	} {
		e := clientEntry(testTime(), "192.0.2.1")
		e.ClientsByDay = days
		if _, err := Decode(encode(t, historyOf(e))); !errors.Is(err, ErrMalformed) {
			t.Errorf("%s: got %v, want %v", name, err, ErrMalformed)
		}
	}
}
