package ruleset

import (
	"fmt"
	"net/netip"
)

// Matches that compare a packet with a constant. They cost less than a set lookup or an interface name.
type (
	// InPrefix matches if the IP address in Field is (or is not) in Prefix, which must be masked and of the field's
	// family. Packets of the other family match neither way.
	InPrefix struct {
		Field  Field
		Op     Op
		Prefix netip.Prefix
	}
	// PortIs matches if Field, which is SourcePort or DestinationPort, has the given value.
	PortIs struct {
		Field  Field
		Number uint16
	}
	// InterfaceGroup matches if the interface in Field, which is InInterface or OutInterface, has the given group.
	InterfaceGroup struct {
		Field  Field
		Number uint32
	}
	// SYNFlag matches TCP packets with the SYN flag, including SYN-ACK.
	SYNFlag struct{}
	// ECT1 matches IPv4 packets whose ECN field is ECT(1), which marks path MTU probes.
	ECT1 struct{}
	// NoDNAT matches packets of connections without DNAT.
	NoDNAT struct{}
	// NotFromLoopback matches packets whose input interface is not the loopback interface.
	NotFromLoopback struct{}
	// ToEthernet matches packets whose output interface is an Ethernet device, such as a veth.
	ToEthernet struct{}
)

// Equal reports whether both expressions match the same packets.
func (p InPrefix) Equal(other InPrefix) bool { return p == other }

func (p InPrefix) String() string      { return fmt.Sprintf("%s %s%s", p.Field, p.Op, p.Prefix) }
func (p PortIs) String() string        { return fmt.Sprintf("%s %d", p.Field, p.Number) }
func (SYNFlag) String() string         { return "tcp flags syn" }
func (NotFromLoopback) String() string { return `iif != "lo"` }
func (ToEthernet) String() string      { return "meta oiftype ether" }
func (ECT1) String() string            { return "ip ecn ect1" }
func (NoDNAT) String() string          { return "ct status ! dnat" }

func (g InterfaceGroup) String() string {
	if g.Field == InInterface {
		return fmt.Sprint("iifgroup ", g.Number)
	}
	return fmt.Sprint("oifgroup ", g.Number)
}

func (InterfaceGroup) isExpr()  {}
func (NotFromLoopback) isExpr() {}
func (ToEthernet) isExpr()      {}
func (InPrefix) isExpr()        {}
func (PortIs) isExpr()          {}
func (SYNFlag) isExpr()         {}
func (ECT1) isExpr()            {}
func (NoDNAT) isExpr()          {}

// ShortcutComment is the comment of a rule that gives common packets their verdict early. Removing all such rules
// changes no packet's verdict, source IP, mark or conntrack labels.
const ShortcutComment = "shortcut"
