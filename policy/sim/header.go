package sim

import (
	"slices"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

const (
	protoTCP = 6

	flagFIN = 1
	flagSYN = 2
	flagRST = 4
	flagACK = 16
)

// matchHeader evaluates an expression that depends only on the packet's headers and interfaces. known is false for
// any other expression.
func (p Packet) matchHeader(e ruleset.Expr) (matches, known bool) {
	tcp, handshakeFlags := p.Protocol == protoTCP, p.TCPFlags&(flagFIN|flagSYN|flagRST|flagACK)
	switch e := e.(type) {
	case ruleset.ToLoopback:
		return p.Destination.Is4() && p.Destination.IsLoopback(), true
	case ruleset.InPrefix:
		addr := p.Destination
		if e.Field == ruleset.IPSource || e.Field == ruleset.IP6Source {
			addr = p.Source
		}
		return addr.BitLen() == e.Prefix.Addr().BitLen() && e.Prefix.Contains(addr) == (e.Op == ruleset.Equal), true
	case ruleset.PortIs:
		if p.Ports != nil && e.Field == ruleset.SourcePort {
			return p.Ports.Source == e.Number, true
		}
		return p.Ports != nil && p.Ports.Destination == e.Number, true
	case ruleset.NotFromLoopback:
		return p.In != "lo", true
	case ruleset.ToEthernet:
		return p.Out != "" && p.Out != "lo" && !slices.Contains(compile.Devices[:], p.Out), true
	case ruleset.InterfaceGroup:
		device := p.In
		if e.Field == ruleset.OutInterface {
			device = p.Out
		}
		return e.Number == overlay.LaneGroup && slices.Contains(compile.Devices[:], device), true
	case ruleset.Protocol:
		return p.Protocol == e.Number, true
	case ruleset.NotSYN:
		return tcp && handshakeFlags != flagSYN, true
	case ruleset.SYNACK:
		return tcp && handshakeFlags == flagSYN|flagACK, true
	case ruleset.ResetFlag:
		return tcp && p.TCPFlags&flagRST != 0, true
	case ruleset.SYNFlag, ruleset.ClampMSS:
		return tcp && p.TCPFlags&flagSYN != 0, true
	case ruleset.ICMPType:
		return p.Protocol == e.Protocol && p.Source.Is4() == (e.Protocol == 1) && p.ICMPType == e.Type, true
	case ruleset.FragmentationNeeded:
		return p.Protocol == 1 && p.Source.Is4() && p.ICMPType == 3 && p.ICMPCode == 4, true
	case ruleset.MTUBelow:
		return p.Protocol == e.Protocol && p.ReportedMTU < uint32(e.Size), true
	case ruleset.ECT1, ruleset.SetDontFragment, ruleset.FragmentedProbe:
		return false, true // simulated packets are never fragmented, and have no ECN mark
	}
	return false, false
}
