package nodetask

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
)

// randomRoutes returns sorted routes that compress as badly as Calico's, whose interface names are hashes.
func randomRoutes(count int) (routes []Route) {
	random := rand.New(rand.NewPCG(1, 2))
	for i := range count {
		to := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i), byte(random.Uint32())}), 32)
		routes = append(routes, Route{To: to, Interface: fmt.Sprintf("cali%011x", random.Uint64()>>20)})
	}
	return routes
}

func TestPagesCarryEveryRouteWithinMessageLimit(t *testing.T) {
	for _, count := range []int{0, 1, 100, 2000} {
		want := randomRoutes(count)
		all := Facts{MTU: 1500, Routes: slices.Concat(want, want[:count/2])}
		var got []Route
		for after, more := (Route{}), true; more; {
			page, err := all.Page(after)
			if err != nil {
				t.Fatal(err)
			}
			message, err := EncodeMessage(page)
			var decoded Facts
			if err != nil || len(message) > maxMessageBytes || DecodeMessage(string(message), &decoded) != nil || decoded.MTU != 1500 {
				t.Fatalf("%d routes: got a message of %d bytes with MTU %d (%v)", count, len(message), decoded.MTU, err)
			}
			if got, more = append(got, decoded.Routes...), decoded.MoreRoutes; more {
				after = got[len(got)-1]
				all.Routes = slices.DeleteFunc(all.Routes, func(r Route) bool { return r == after }) // the table changes meanwhile
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("got %d routes, want the node's %d", len(got), count)
		}
	}
}

func TestOversizedResultIsAnError(t *testing.T) {
	if _, err := (Facts{NftablesError: fmt.Sprint(randomRoutes(1000)), Routes: randomRoutes(3)}).Page(Route{}); err == nil {
		t.Error("got a page of facts that cannot fit, want an error")
	}
}

func TestTruncatedMessageIsAnError(t *testing.T) {
	for _, count := range []int{2, 200} {
		message, err := EncodeMessage(Facts{Routes: randomRoutes(count)})
		if err != nil || strings.HasPrefix(string(message), "{") != (count == 2) {
			t.Fatalf("%d routes: got %.20q (%v), want plain JSON only if it fits", count, message, err)
		}
		for i := 1; i < len(message); i++ {
			if DecodeMessage(string(message[:i]), new(Facts)) == nil || DecodeMessage(string(message[i:]), new(Facts)) == nil {
				t.Fatalf("%d routes: a message that is cut at byte %d was accepted", count, i)
			}
		}
	}
}

// FuzzMessage checks that any message decodes without a panic, and that any note survives encoding.
func FuzzMessage(f *testing.F) {
	message, _ := EncodeMessage(Facts{Routes: randomRoutes(200)})
	f.Add(string(message))
	f.Add(strings.Repeat("a long note ", 1000))
	f.Fuzz(func(t *testing.T, text string) {
		_ = DecodeMessage(text, new(Facts))
		want, got := Result{Notes: []string{string([]rune(text))}}, Result{}
		if message, err := EncodeMessage(want); err == nil {
			if err := DecodeMessage(string(message), &got); err != nil || !slices.Equal(got.Notes, want.Notes) {
				t.Errorf("got %q (%v), want %q", got.Notes, err, want.Notes)
			}
		}
	})
}
