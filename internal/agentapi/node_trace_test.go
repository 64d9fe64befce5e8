package agentapi

import (
	"net/netip"
	"net/url"
	"testing"
)

func TestParseFlowRoundTripsAndRejectsInvalidQueries(t *testing.T) {
	f := Flow{Source: netip.MustParseAddr("10.244.1.5"), Destination: netip.MustParseAddr("fd00::1"), Protocol: 132, Port: 65535}
	f.Via, f.ViaSourceNodePort = netip.MustParseAddrPort("[fd00::2]:80"), true
	if got, err := ParseFlow(f.Query()); err != nil || got != f {
		t.Errorf("got %v, %v; want %v", got, err, f)
	}
	for key, invalid := range map[string]string{"source": "x", "destination": "", "protocol": "256", "port": "65536", "via": "10.96.0.1"} {
		q := f.Query()
		q.Set(key, invalid)
		if _, err := ParseFlow(q); err == nil {
			t.Errorf("%s %q: got no error, want one", key, invalid)
		}
	}
	if _, err := ParseFlow(url.Values{}); err == nil {
		t.Error("empty query: got no error, want one")
	}
}
