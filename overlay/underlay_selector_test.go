package overlay

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
)

func parseInterfaceAddrs(t *testing.T, pairs ...string) []InterfaceAddr {
	t.Helper()
	var out []InterfaceAddr
	for _, pair := range pairs {
		name, addr, ok := strings.Cut(pair, " ")
		if !ok {
			t.Fatalf("%q is not of the form INTERFACE IP", pair)
		}
		out = append(out, InterfaceAddr{Interface: name, Addr: netip.MustParseAddr(addr)})
	}
	return out
}

// TestUnderlayIPSelectionAppliesFiltersAndPreferences checks that each setting narrows the candidate IPs, that settings
// combine, and that the first candidate wins unless a preferred IP matches.
func TestUnderlayIPSelectionAppliesFiltersAndPreferences(t *testing.T) {
	local := parseInterfaceAddrs(t, "lo 127.0.0.1", "eth0 192.0.2.11", "eth0 2001:db8::11", "eth1 10.50.0.11", "eth1 10.50.0.100", "eth1 fe80::11",
		"eth1 fd00:50::11", "eth10 10.60.0.11", "bond0.7 10.70.0.11")
	for name, test := range map[string]struct {
		choice    UnderlaySelector
		preferred []netip.Addr
		want      string
	}{
		"interface name":                                 {UnderlaySelector{Interface: "eth1"}, nil, "10.50.0.11"},
		"prefix of an interface name":                    {UnderlaySelector{Interface: "eth"}, nil, ""},
		"regular expression":                             {UnderlaySelector{Interface: "eth.+"}, nil, "192.0.2.11"},
		"one of two names":                               {UnderlaySelector{Interface: "ens3|eth10"}, nil, "10.60.0.11"},
		"a dot in a name":                                {UnderlaySelector{Interface: "bond0.7"}, nil, "10.70.0.11"},
		"the loopback":                                   {UnderlaySelector{Interface: "lo"}, nil, ""},
		"CIDR":                                           {UnderlaySelector{CIDRs: kithtest.Prefixes("10.60.0.0/16", "10.70.0.0/16")}, nil, "10.60.0.11"},
		"CIDR without a local IP":                        {UnderlaySelector{CIDRs: kithtest.Prefixes("10.80.0.0/16")}, nil, ""},
		"IP family":                                      {UnderlaySelector{Family: IPv6, Interface: "eth1"}, nil, "fd00:50::11"},
		"IP family that the interface lacks":             {UnderlaySelector{Family: IPv6, Interface: "eth10"}, nil, ""},
		"route to the destination":                       {UnderlaySelector{Reaches: "api-server", Sources: kithtest.Addrs("10.70.0.11")}, nil, "10.70.0.11"},
		"no route to the destination":                    {UnderlaySelector{Reaches: "api-server"}, nil, ""},
		"no IP matches all settings":                     {UnderlaySelector{Interface: "eth1", CIDRs: kithtest.Prefixes("10.60.0.0/16")}, nil, ""},
		"matching InternalIP is preferred":               {UnderlaySelector{Interface: "eth.*"}, kithtest.Addrs("10.60.0.11"), "10.60.0.11"},
		"matching previous IP is preferred":              {UnderlaySelector{Interface: "eth1"}, kithtest.Addrs("192.0.2.11", "10.50.0.100"), "10.50.0.100"},
		"family of the InternalIP is preferred":          {UnderlaySelector{Interface: "eth1"}, kithtest.Addrs("2001:db8::11"), "fd00:50::11"},
		"other family if the preferred one has no match": {UnderlaySelector{Interface: "eth10"}, kithtest.Addrs("2001:db8::11"), "10.60.0.11"},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := test.choice.Select(local, test.preferred)
			if (err != nil) != (test.want == "") || err == nil && got.String() != test.want {
				t.Errorf("%v, %v, want %q", got, err, test.want)
			}
		})
	}
}

// TestUnderlayIPSelectionErrorIncludesSettingsAndNodeIPs checks that if no IP matches the configuration, the error
// lists the settings, the node's IPs and the remedy.
func TestUnderlayIPSelectionErrorIncludesSettingsAndNodeIPs(t *testing.T) {
	local := parseInterfaceAddrs(t, "lo 127.0.0.1", "eth0 192.0.2.11", "eth1 10.50.0.11", "eth1 fd00:50::11")
	choice := UnderlaySelector{Family: IPv4, Interface: "eth9", CIDRs: kithtest.Prefixes("10.80.0.0/16"), Reaches: "192.0.2.1", Sources: kithtest.Addrs("192.0.2.11")}
	_, err := choice.Select(local, nil)
	const want = "no address of this node matches underlay.family ipv4 and underlay.interface eth9 and underlay.cidrs [10.80.0.0/16] " +
		"and underlay.reaches 192.0.2.1 (source addresses [192.0.2.11]): it has eth0 (192.0.2.11), eth1 (10.50.0.11, fd00:50::11): " +
		"change Kith's configuration, or assign the node a matching address"
	if err == nil || err.Error() != want {
		t.Errorf("%v\nwant %s", err, want)
	}
	if _, err = (UnderlaySelector{Interface: "eth9"}).Select(local[:1], nil); err == nil || !strings.Contains(err.Error(), "it has no routable address") {
		t.Errorf("without any address: %v", err)
	}
	if _, err = (UnderlaySelector{Interface: "eth["}).Select(local, nil); err == nil {
		t.Error("Pick accepted an invalid regular expression")
	}
}
