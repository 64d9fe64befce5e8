package announce

import (
	"bytes"
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/identity"
)

func readerOf(table identity.Assignments) readFunc {
	return func(use func(identity.Assignments)) { use(table) }
}

// TestQueryRepairsLostAnnouncements gives a node outdated owners for more IPs than one packet holds. The IPs' node has
// restarted with an earlier clock, and has announced nothing.
func TestQueryRepairsLostAnnouncements(t *testing.T) {
	lo := []string{"lo"}
	asker, announcements := startAnnouncer(t, "127.43.0.1", lo, testNode("b", "127.43.0.2", "10.2.0.0/24"))
	home, _ := startAnnouncer(t, "127.43.0.2", lo, testNode("a", "127.43.0.1", "10.1.0.0/24"))
	stale, current := identity.NewTable(), identity.NewTable()
	stale.PutNamespace(identity.Namespace{Name: "shop"})
	current.ReplacePods(nil)
	running, wrong := map[netip.Addr]bool{}, 0
	for i := range 2 * maxAssignments {
		ip := netip.AddrFrom4([4]byte{10, 2, 0, byte(2 + i)})
		p := identity.Pod{Namespace: "shop", Name: ip.String(), UID: ip.String(), Node: "b", Addresses: []netip.Addr{ip}}
		stale.PutPod(p)
		running[ip] = i%4 < 2
		if running[ip] {
			current.SetLocalAllocation(ip, identity.PodRef{Pod: p.Key(), UID: p.UID})
		}
		switch i % 4 {
		case 0:
			continue
		case 1: // the pod's new sandbox has the same IP
			stale.PutAnnouncement(identity.Announcement{Node: "b", Addresses: p.Addresses, Sequence: 1 << 63})
		case 2: // another pod has the IP
			current.SetLocalAllocation(ip, identity.PodRef{Pod: p.Key(), UID: "stranger"})
		case 3: // the IP is free
		}
		wrong++
	}
	go home.Verify(t.Context(), readerOf(current), func() bool { return false })
	asker.queryNodes(readerOf(stale), 0, 1)
	for range wrong {
		stale.PutAnnouncement(awaitAnnouncement(t, announcements, 0))
	}
	for ip, want := range running {
		if got := stale.Lookup(ip) != nil; got != want {
			t.Errorf("%s has an identity: got %t, want %t", ip, got, want)
		}
	}
	asker.queryNodes(readerOf(stale), 0, 1)
	expectNoAnnouncement(t, announcements)
}

// queryRecorder reports the nodes of each round.
type queryRecorder struct {
	*identity.Table
	rounds chan []string
}

func (r queryRecorder) AssignmentsOn(nodes []string) map[string][]identity.Assignment {
	r.rounds <- nodes
	return nil
}

func TestQueriesReachEveryNodeAtALimitedRate(t *testing.T) {
	for behind, want := range map[bool]time.Duration{false: 625 * time.Second, true: 25 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			a, table := New(testPort, nil, nil), queryRecorder{identity.NewTable(), make(chan []string)}
			for i := range 1000 {
				a.nodes = append(a.nodes, Node{Name: fmt.Sprint(i)})
			}
			table.PutPod(identity.Pod{Name: "disputed", Node: "7", Addresses: sampleAnnouncement().Addresses})
			table.PutAnnouncement(identity.Announcement{Node: "7", Addresses: sampleAnnouncement().Addresses})
			go a.Verify(t.Context(), readerOf(table), func() bool { return behind })
			start, queries := time.Now(), map[string]int{}
			for len(queries) < len(a.nodes) && time.Since(start) <= want {
				for _, node := range <-table.rounds {
					queries[node]++
				}
			}
			if got := time.Since(start); got != want {
				t.Errorf("behind=%t: %d nodes were queried in %s, want all in %s", behind, len(queries), got, want)
			}
			if rounds := int(want / verifyInterval); queries["7"] < rounds {
				t.Errorf("behind=%t: the disputed node got %d queries, want one in each of %d rounds", behind, queries["7"], rounds)
			}
		})
	}
}

// FuzzParseQuery checks that any query that parses is encoded back to the same bytes, in packets that are not too long.
//
//kith:network
func FuzzParseQuery(f *testing.F) {
	for _, ip := range []string{"10.1.0.5", "fd00::5"} {
		packet := encodeQueries([]identity.Assignment{{Address: mustParseAddr(ip), UIDHash: 1, Sequence: 2}})[0]
		f.Add(bytes.Repeat(packet[len(queryMagic):], maxAssignments+1))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		all, err := parseQuery(b)
		if err != nil {
			return
		}
		var got []byte
		for _, packet := range encodeQueries(all) {
			if len(packet) > maxPacketLength {
				t.Errorf("got a packet of %d bytes, want at most %d", len(packet), maxPacketLength)
			}
			got = append(got, packet[len(queryMagic):]...)
		}
		if !bytes.Equal(got, b) {
			t.Errorf("%x is written back as %x", b, got)
		}
	})
}
