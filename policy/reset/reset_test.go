package reset

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/kithnet/kith/policy/conntrack"
)

func TestOnlyEndsWithoutAnAcknowledgedFINWait(t *testing.T) {
	const synSent, established, closeWait = 1, 3, 5
	tcp := func(state uint8) conntrack.TimeoutClass { return conntrack.TimeoutClass{Protocol: 6, State: state} }
	client, server := End{IsClient: true}, End{}
	for name, c := range map[string]struct {
		entry conntrack.Connection
		want  []End
	}{
		"UDP":               {conntrack.Connection{Class: conntrack.TimeoutClass{Protocol: 17}, Offloaded: true}, nil},
		"never accepted":    {conntrack.Connection{Class: tcp(synSent)}, nil},
		"open":              {conntrack.Connection{Class: tcp(established)}, []End{client, server}},
		"offloaded":         {conntrack.Connection{Class: tcp(0), Offloaded: true}, []End{client, server}},
		"client has closed": {conntrack.Connection{Class: tcp(closeWait), ClientClosedFirst: true}, []End{client}},
		"server has closed": {conntrack.Connection{Class: tcp(closeWait), ServerClosedFirst: true}, []End{server}},
		"both have closed":  {conntrack.Connection{Class: tcp(stateTimeWait), ClientClosedFirst: true}, nil},
		"dropped FIN":       {conntrack.Connection{Class: tcp(stateTimeWait), ClientClosedFirst: true, Unacknowledged: true}, []End{client, server}},
		"RST":               {conntrack.Connection{Class: tcp(stateClose)}, []End{client, server}},
	} {
		if got := WaitingEnds(c.entry); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

//kith:network
func FuzzDecodeNotices(f *testing.F) {
	want := []Notice{
		{End{Socket{netip.MustParseAddrPort("10.244.1.5:40000"), netip.MustParseAddrPort("10.244.2.6:80")}, true}, PolicyDenied},
		{End{Socket{netip.MustParseAddrPort("[fd00::5]:80"), netip.MustParseAddrPort("[fd00::6]:40000")}, false}, PodDeleted},
	}
	body := EncodeNotices(want)[0]
	if got := DecodeNotices(body); !slices.Equal(got, want) {
		f.Fatalf("got %v, want %v", got, want)
	}
	f.Add(body)
	f.Fuzz(func(t *testing.T, body []byte) {
		notices := DecodeNotices(body)
		if again := DecodeNotices(slices.Concat(EncodeNotices(notices)...)); !slices.Equal(again, notices) {
			t.Errorf("got %v after encoding %v", again, notices)
		}
	})
}
