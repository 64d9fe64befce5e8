package ruleset

import "fmt"

// Expressions that node encryption uses to route a connection between nodes inside or outside the tunnel.
type (
	// Mark matches packets whose mark, ANDed with Mask, equals Value.
	Mark struct{ Mask, Value uint32 }
	// SetMark sets the bits of Mask in the packet's mark to Value. In a chain of type route, changing the mark makes
	// the kernel repeat the route lookup.
	SetMark struct{ Mask, Value uint32 }
	// ConnLabel matches connections that have a conntrack label, numbered from 0 to 127.
	ConnLabel struct{ Bit uint8 }
	// AddConnLabel adds a conntrack label. nftables has no way to remove a label.
	AddConnLabel struct{ Bit uint8 }
	// SYNACK matches the second packet of a TCP handshake.
	SYNACK struct{}
)

func (m Mark) String() string { return fmt.Sprintf("meta mark & 0x%08x == 0x%08x", m.Mask, m.Value) }

func (m SetMark) String() string {
	return fmt.Sprintf("meta mark set meta mark & 0x%08x | 0x%08x", ^m.Mask, m.Value)
}

func (l ConnLabel) String() string { return fmt.Sprintf("ct label %d", l.Bit) }

func (l AddConnLabel) String() string { return fmt.Sprintf("ct label set %d", l.Bit) }

func (SYNACK) String() string { return "tcp flags & (fin | syn | rst | ack) == syn | ack" }

func (Mark) isExpr()         {}
func (SetMark) isExpr()      {}
func (ConnLabel) isExpr()    {}
func (AddConnLabel) isExpr() {}
func (SYNACK) isExpr()       {}
