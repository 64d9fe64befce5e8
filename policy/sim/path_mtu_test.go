package sim

import (
	"net/netip"
	"testing"

	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/ruleset"
)

// TestICMPTooBigBelowConfirmedMTUIsDropped checks that the input hook drops an ICMP error that reports an MTU below the
// confirmed path MTU of the quoted destination. TestICMPTooBigBelowConfirmedMTUIsIgnored checks the same in the kernel.
func TestICMPTooBigBelowConfirmedMTUIsDropped(t *testing.T) {
	c := compile.NewCompiler()
	four, six := netip.MustParseAddr("192.0.2.2"), netip.MustParseAddr("2001:db8::2")
	c.SetConfirmedMTUs([]ruleset.ConfirmedMTU{{Address: four, Size: 1500}, {Address: six, Size: 1400}})
	for name, p := range map[string]struct {
		Packet
		drop bool
	}{
		"MTU below confirmed":           {Packet{Protocol: 1, ICMPType: 3, ICMPCode: 4, QuotedDestination: four, ReportedMTU: 1499}, true},
		"MTU zero":                      {Packet{Protocol: 1, ICMPType: 3, ICMPCode: 4, QuotedDestination: four}, true},
		"MTU equal to confirmed":        {Packet{Protocol: 1, ICMPType: 3, ICMPCode: 4, QuotedDestination: four, ReportedMTU: 1500}, false},
		"other destination":             {Packet{Protocol: 1, ICMPType: 3, ICMPCode: 4, QuotedDestination: four.Next(), ReportedMTU: 576}, false},
		"port unreachable":              {Packet{Protocol: 1, ICMPType: 3, ICMPCode: 3, QuotedDestination: four}, false},
		"MTU below confirmed, IPv6":     {Packet{Protocol: 58, ICMPType: 2, QuotedDestination: six, ReportedMTU: 1399}, true},
		"MTU equal to confirmed, IPv6":  {Packet{Protocol: 58, ICMPType: 2, QuotedDestination: six, ReportedMTU: 1400}, false},
		"destination unreachable, IPv6": {Packet{Protocol: 58, ICMPType: 1, QuotedDestination: six}, false},
		"MTU above 16 bits, IPv6":       {Packet{Protocol: 58, ICMPType: 2, QuotedDestination: six, ReportedMTU: 1 << 20}, false},
	} {
		p.In = underlayInterface
		p.Source = netip.MustParseAddr("192.0.2.9")
		p.Destination = netip.MustParseAddr("192.0.2.1")
		if p.Protocol == 58 {
			p.Source, p.Destination = netip.MustParseAddr("2001:db8::9"), netip.MustParseAddr("2001:db8::1")
		}
		got, err := EvaluateHook(compiletest.MemoryTable(c.Ruleset()), "input", p.Packet)
		if err != nil || got.Dropped != p.drop {
			t.Errorf("%s: dropped %v by %q, error %v", name, got.Dropped, got.DroppedBy, err)
		}
	}
}
