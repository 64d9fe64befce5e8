// Package sim evaluates a packet against a ruleset as the kernel would, without a kernel.
//
// Input: a Table, which is read on demand; a hook; and a Packet with its conntrack state. Output:
// whether the packet is dropped, and by which rule.
//
// Invariants:
//   - Every expression of package ruleset has the same meaning as in the kernel. An expression does not match if the
//     packet lacks the field that it reads, and neither does an Update whose set is full.
//   - A simulation changes no set.
//   - A packet in the state new is the first of its connection, no packet exceeds a rate limit, and each has a route.
//
// Out of scope: connection tracking and routing, so the caller specifies the conntrack state and the interfaces. Of
// NAT, only changes of the source address are applied.
package sim

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/ruleset"
)

// Packet describes a packet at a netfilter hook.
type Packet struct {
	In, Out             string // interface names; empty if the packet has none at this hook
	EtherSource         *ruleset.MAC
	Source, Destination netip.Addr
	Protocol            uint8
	Ports               *Ports // nil for a protocol without ports
	ICMPType, ICMPCode  uint8
	QuotedDestination   netip.Addr // for an ICMP error, the destination of the packet that it quotes
	ReportedMTU         uint32     // for a packet-too-big error, the MTU that it reports
	TCPFlags            uint8      // the flags byte of the TCP header
	Arrived             bool       // at the output hook, whether the packet passed the input hook first, as with IPVS
	Mark                uint32     // the packet mark before the hook
	Now                 time.Time  // the node's clock
	Conn                Conn
	MasqueradeIP        netip.Addr // the node's IP on Out, which masquerading uses as the source
}

// Ports are the ports in a packet's transport header.
type Ports struct{ Source, Destination uint16 }

// Conn is a packet's conntrack state. ServerIP is the server's IP after DNAT.
type Conn struct {
	State              ruleset.CTState
	Direction          ruleset.CTDirection
	ClientIP, ServerIP netip.Addr
	Dialed             netip.Addr // the destination before DNAT; if it is unset, no rule on it matches
	DialedPort         uint16     // the destination port before DNAT
	HasDNAT            bool       // the destination was rewritten by DNAT
	Protocol           uint8      // for an ICMP error, the protocol of the quoted connection; zero means the packet's own
	// for an ICMP error, the server's port in the quoted connection; used only if Protocol is set
	ServerPort uint16
	Mark       uint32    // the conntrack mark, which holds the fast path's stamp
	Labels     [2]uint64 // the bitmap of conntrack labels
}

// Result is the outcome for a packet at one hook.
type Result struct {
	Dropped    bool
	DroppedBy  string // the chain and rule that dropped it
	Masquerade bool
	Priority   uint32    // the packet's final priority field, which the rules use as scratch space
	Mark       uint32    // the packet mark after the hook
	Labels     [2]uint64 // the conntrack labels after the hook
}

// EvaluateHook evaluates a packet in all base chains of a hook, in the order of their priorities.
func EvaluateHook(t Table, hook string, p Packet) (Result, error) {
	result, _, err := evalHook(t, hook, p)
	return result, err
}

// evalHook is EvaluateHook that also returns the packet after SNAT.
func evalHook(t Table, hook string, p Packet) (Result, Packet, error) {
	bases := slices.DeleteFunc(t.BaseChains(), func(c ruleset.ChainSpec) bool { return c.Hook.Name != hook })
	slices.SortFunc(bases, func(a, b ruleset.ChainSpec) int {
		return cmp.Or(cmp.Compare(a.Hook.Priority, b.Hook.Priority), strings.Compare(a.Name, b.Name))
	})
	w := packetEvaluator{table: t, packet: p, result: Result{Mark: p.Mark, Labels: p.Conn.Labels}}
	if p.Arrived {
		w.result.Mark |= ruleset.ArrivedBit
	}
	for _, c := range bases {
		if c.Hook.Type == "nat" && (!w.hasConntrackEntry() || p.Conn.Direction == ruleset.Reply || w.hasNATBinding) {
			continue
		}
		v, err := w.evalChain(c.Name, 0)
		if err != nil {
			return w.result, w.packet, fmt.Errorf("walk %s: %w", c.Name, err)
		}
		if v == ruleset.Drop {
			w.result.Dropped = true
			break
		}
	}
	w.result.Priority = w.priority
	return w.result, w.packet, nil
}

type packetEvaluator struct {
	table    Table
	packet   Packet
	priority uint32
	result   Result
	// hasNATBinding is set by a NAT statement, even one that keeps the address. The kernel then skips the hook's other
	// NAT chains (nf_nat_inet_fn in net/netfilter/nf_nat_core.c).
	hasNATBinding bool
}

// maxJumpDepth is the kernel's limit on nested jumps (NFT_JUMP_STACK_SIZE).
const maxJumpDepth = 16

// evalChain returns Accept or Drop, or VerdictNone if evaluation continues in the calling chain.
func (pe *packetEvaluator) evalChain(name string, depth int) (ruleset.VerdictKind, error) {
	if depth > maxJumpDepth {
		return ruleset.Drop, fmt.Errorf("chain %s: too many jumps", name)
	}
	rules, err := pe.table.Rules(name)
	if err != nil {
		return ruleset.Drop, err
	}
	for n, r := range rules {
		v, err := pe.evalRule(r)
		if err != nil {
			return ruleset.Drop, fmt.Errorf("chain %s rule %d: %w", name, n, err)
		}
		switch v.Kind {
		case ruleset.VerdictNone:
			continue
		case ruleset.Drop:
			pe.result.DroppedBy = fmt.Sprintf("%s: %s", name, r)
			return ruleset.Drop, nil
		case ruleset.Accept:
			return ruleset.Accept, nil
		case ruleset.Return:
			return ruleset.VerdictNone, nil
		}
		kind, err := pe.evalChain(v.Chain, depth+1)
		if err != nil || kind != ruleset.VerdictNone || v.Kind == ruleset.Goto {
			return kind, err
		}
	}
	return ruleset.VerdictNone, nil
}

// evalRule returns the verdict of a rule, or the zero Verdict if it has none or an expression does not match.
func (pe *packetEvaluator) evalRule(r ruleset.Rule) (ruleset.Verdict, error) {
	for _, e := range r.Exprs {
		switch e := e.(type) {
		case ruleset.Verdict:
			return e, nil
		case ruleset.Reset:
			return ruleset.Verdict{Kind: ruleset.Drop}, nil
		case ruleset.VerdictMap:
			v, ok, err := pe.lookUp(e.Map, e.Fields)
			if err != nil {
				return ruleset.Verdict{}, err
			}
			if ok {
				return v.Verdict, nil
			}
			return ruleset.Verdict{}, nil
		}
		ok, err := pe.evalMatch(e)
		if err != nil || !ok {
			return ruleset.Verdict{}, err
		}
		if isNATStatement(e) {
			pe.hasNATBinding = true
			return ruleset.Verdict{Kind: ruleset.Accept}, nil
		}
	}
	return ruleset.Verdict{}, nil
}

func isNATStatement(e ruleset.Expr) bool {
	switch e.(type) {
	case ruleset.Masquerade, ruleset.SourceNAT, ruleset.KeepSource, ruleset.KeepDestination:
		return true
	}
	return false
}

// evalMatch evaluates an expression, and reports whether the rule continues after it.
func (pe *packetEvaluator) evalMatch(e ruleset.Expr) (bool, error) {
	p := pe.packet
	switch e := e.(type) {
	case ruleset.Interface:
		return pe.matchInterface(e), nil
	case ruleset.State:
		return p.Conn.State&e.States != 0, nil
	case ruleset.HasDNAT:
		return pe.hasConntrackEntry() && p.Conn.HasDNAT, nil
	case ruleset.NoDNAT:
		return pe.hasConntrackEntry() && !p.Conn.HasDNAT, nil
	case ruleset.Unconfirmed:
		return pe.hasConntrackEntry() && p.Conn.State == ruleset.StateNew, nil
	case ruleset.OverRate, ruleset.HasSocket, ruleset.Unroutable:
		return false, nil
	case ruleset.Direction:
		return pe.hasConntrackEntry() && p.Conn.Direction == e.Of, nil
	case ruleset.Arrived:
		return pe.result.Mark&ruleset.ArrivedBit != 0, nil
	case ruleset.Mark:
		return pe.result.Mark&e.Mask == e.Value, nil
	case ruleset.ConnMark:
		return pe.hasConntrackEntry() && p.Conn.Mark&e.Mask == e.Value, nil
	case ruleset.ConnLabel:
		return pe.hasConntrackEntry() && pe.result.Labels[e.Bit/64]>>(e.Bit%64)&1 != 0, nil
	case ruleset.TimeBefore:
		return p.Now.Unix() < e.Second, nil
	case ruleset.Lookup:
		if _, ok := pe.lookupKey(e.Fields); !ok {
			return false, nil
		}
		_, found, err := pe.lookUp(e.Set, e.Fields)
		return found == (e.Op == ruleset.Equal), err
	case ruleset.Update:
		_, found, err := pe.lookUp(e.Set, e.Fields)
		_, ok := pe.lookupKey(e.Fields)
		return err == nil && (found || ok && !pe.table.IsFull(e.Set)), err
	}
	if matches, ok := p.matchHeader(e); ok {
		return matches, nil
	}
	return pe.evalAction(e)
}

// evalAction evaluates the expressions that change the packet or use its priority, and reports whether the rule
// continues.
func (pe *packetEvaluator) evalAction(e ruleset.Expr) (bool, error) {
	switch e := e.(type) {
	case ruleset.SetPriorityFromMap:
		v, ok, err := pe.lookUp(e.Map, []ruleset.Field{e.Field})
		if ok {
			pe.priority = v.Priority
		}
		return ok, err
	case ruleset.ClearPriority:
		pe.priority = 0
		return true, nil
	case ruleset.PriorityIsZero:
		return pe.priority == 0, nil
	case ruleset.SetPriorityUnknown:
		pe.priority = identity.UnknownNumber
		return true, nil
	case ruleset.SetArrived:
		pe.result.Mark |= ruleset.ArrivedBit
		return true, nil
	case ruleset.AddConnLabel:
		pe.result.Labels[e.Bit/64] |= 1 << (e.Bit % 64)
		return true, nil
	case ruleset.SetMark:
		pe.result.Mark = pe.result.Mark&^e.Mask | e.Value
		return true, nil
	case ruleset.SourceToServer:
		pe.packet.Source = pe.packet.Conn.ServerIP
		return true, nil
	case ruleset.Counter, ruleset.SetConnMark, ruleset.Log, ruleset.KeepDestination:
		return true, nil
	case ruleset.Masquerade:
		pe.result.Masquerade = true
		pe.packet.Source = pe.packet.MasqueradeIP
		return true, nil
	case ruleset.KeepSource:
		return pe.packet.Source.Is4() == (e.Field == ruleset.IPSource), nil
	case ruleset.SourceNAT:
		pe.result.Masquerade = true
		pe.packet.Source = e.To
		return true, nil
	}
	return false, fmt.Errorf("unknown expression %T", e)
}

func (pe *packetEvaluator) matchInterface(e ruleset.Interface) bool {
	name := pe.packet.In
	if e.Field == ruleset.OutInterface {
		name = pe.packet.Out
	}
	same := name == e.Name
	if prefix, wild := strings.CutSuffix(e.Name, "*"); wild {
		same = strings.HasPrefix(name, prefix)
	}
	return same == (e.Op == ruleset.Equal)
}

func (pe *packetEvaluator) hasConntrackEntry() bool {
	return pe.packet.Conn.State&(ruleset.StateInvalid|ruleset.StateUntracked) == 0 && pe.packet.Conn.State != 0
}

// lookUp looks the packet's fields up in a set.
func (pe *packetEvaluator) lookUp(set string, fields []ruleset.Field) (ruleset.Value, bool, error) {
	s, ok := pe.table.Set(set)
	if !ok {
		return ruleset.Value{}, false, fmt.Errorf("no set %s", set)
	}
	if len(s.Key) != len(fields) {
		return ruleset.Value{}, false, fmt.Errorf("set %s has %d fields, the rule %d", set, len(s.Key), len(fields))
	}
	for i, f := range fields {
		if f.Type() != s.Key[i] {
			return ruleset.Value{}, false, fmt.Errorf("set %s field %d is %s, the rule's %s", set, i, s.Key[i], f.Type())
		}
	}
	k, ok := pe.lookupKey(fields)
	if !ok {
		return ruleset.Value{}, false, nil
	}
	return pe.table.Lookup(s, k)
}
