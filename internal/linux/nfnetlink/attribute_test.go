package nfnetlink

import (
	"slices"
	"testing"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

func mustMarshal(t *testing.T, all ...netlink.Attribute) Attributes {
	t.Helper()
	b, err := netlink.MarshalAttributes(all)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestAccessorsDecodePresentAndMissingAttributes(t *testing.T) {
	a := mustMarshal(t,
		netlink.Attribute{Type: 1, Data: []byte("kith\x00")},
		netlink.Attribute{Type: 2 | unix.NLA_F_NET_BYTEORDER, Data: []byte{1, 2}},
		netlink.Attribute{Type: 3 | unix.NLA_F_NESTED, Data: mustMarshal(t, netlink.Attribute{Type: unix.NFTA_DATA_VALUE, Data: []byte("key")})},
		netlink.Attribute{Type: 4},
	)
	if text, number, value := a.Text(1), a.Uint32(2), string(a.DataValue(3)); text != "kith" || number != 0x102 || value != "key" {
		t.Errorf("got %q, %#x and %q, want kith, 0x102 and key", text, number, value)
	}
	if !a.Has(4) {
		t.Error("an empty attribute is reported as missing")
	}
	if a.Has(5) || a.Text(5) != "" || a.Uint64(5) != 0 || a.DataValue(5) != nil {
		t.Error("a missing attribute does not read as the zero value")
	}
}

func TestParsingStopsAtTruncatedAttribute(t *testing.T) {
	a := mustMarshal(t, netlink.Attribute{Type: 1, Data: []byte("four")}, netlink.Attribute{Type: 2, Data: []byte("four")})
	for n := range len(a) {
		if got, want := len(slices.Collect(a[:n].All())), n/8; got != want {
			t.Errorf("%d bytes: got %d attributes, want %d", n, got, want)
		}
	}
}

func TestParseRuleKeepsUnknownExpressions(t *testing.T) {
	want := []string{"meta", "from_the_future", "notrack"}
	var items []netlink.Attribute
	for _, name := range want {
		items = append(items, netlink.Attribute{Type: unix.NFTA_LIST_ELEM, Data: mustMarshal(t, netlink.Attribute{Type: unix.NFTA_EXPR_NAME, Data: []byte(name + "\x00")})})
	}
	var got []string
	for _, e := range ParseRule(mustMarshal(t, netlink.Attribute{Type: unix.NFTA_RULE_EXPRESSIONS, Data: mustMarshal(t, items...)})).Expressions {
		got = append(got, e.Name)
	}
	if !slices.Equal(got, want) {
		t.Errorf("got the expressions %q, want %q", got, want)
	}
}
