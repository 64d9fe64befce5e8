package ruleset

import (
	"cmp"
	"fmt"
	"math"
	"net/netip"
	"strings"
)

func (i Interface) String() string { return fmt.Sprintf("%s %s%q", i.Field, i.Op, i.Name) }

func (st State) String() string {
	var s []string
	for _, n := range []struct {
		bit  CTState
		name string
	}{{StateInvalid, "invalid"}, {StateEstablished, "established"}, {StateRelated, "related"}, {StateNew, "new"}, {StateUntracked, "untracked"}} {
		if st.States&n.bit != 0 {
			s = append(s, n.name)
		}
	}
	return "ct state " + strings.Join(s, ",")
}

func (HasDNAT) String() string { return "ct status dnat" }

func (Unconfirmed) String() string { return "ct status ! confirmed" }

func (b OverRate) String() string {
	return fmt.Sprintf("limit rate over %d/second burst %d packets", b.PerSecond, b.Burst)
}

func (r Log) String() string {
	return fmt.Sprintf("limit rate %d/second burst %d packets log prefix %q group %d", r.PerSecond, r.Burst, r.Prefix, cmp.Or(r.Group, LogGroup))
}

func (HasSocket) String() string { return "socket transparent 0" }

func (Unroutable) String() string { return "fib daddr oif 0 fib daddr type != local" }

func (d Direction) String() string {
	if d.Of == Reply {
		return "ct direction reply"
	}
	return "ct direction original"
}

func (p Protocol) String() string { return fmt.Sprintf("meta l4proto %d", p.Number) }

func (NotSYN) String() string { return "tcp flags & (fin | syn | rst | ack) != syn" }

func (ClampMSS) String() string { return "tcp flags syn tcp option maxseg size set rt mtu" }

func (i ICMPType) String() string {
	if i.Protocol == 58 {
		return fmt.Sprintf("icmpv6 type %d", i.Type)
	}
	return fmt.Sprintf("icmp type %d", i.Type)
}

func (FragmentationNeeded) String() string { return "icmp type 3 icmp code 4" }

func (c MTUBelow) String() string {
	if c.Protocol == 58 {
		return fmt.Sprintf("@th,32,32 < %d", c.Size)
	}
	return fmt.Sprintf("@th,48,16 < %d", c.Size)
}

func (SetDontFragment) String() string { return "ip ecn ect1 ip frag-off set 16384" }
func (FragmentedProbe) String() string { return "@nh,48,16 8192 ip ecn ect1" }

func (l Lookup) String() string { return joinFields(l.Fields) + " " + l.Op.String() + "@" + l.Set }

func (u Update) String() string {
	if u.Seconds > 0 {
		return fmt.Sprintf("update @%s { %s timeout %ds }", u.Set, joinFields(u.Fields), u.Seconds)
	}
	return "update @" + u.Set + " { " + joinFields(u.Fields) + " }"
}

func (m VerdictMap) String() string { return joinFields(m.Fields) + " vmap @" + m.Map }

func (m SetPriorityFromMap) String() string {
	return "meta priority set " + m.Field.String() + " map @" + m.Map
}

func (ClearPriority) String() string { return "meta priority set 0" }

func (PriorityIsZero) String() string { return "meta priority 0" }

func (SetPriorityUnknown) String() string {
	return "meta priority set " + formatClassID(UnknownIdentity)
}

func (SetArrived) String() string { return fmt.Sprintf("meta mark set meta mark | 0x%08x", ArrivedBit) }

func (Arrived) String() string {
	return fmt.Sprintf("meta mark & 0x%08x == 0x%08x", ArrivedBit, ArrivedBit)
}

func (ToLoopback) String() string { return "ip daddr 127.0.0.0/8" }

func (m ConnMark) String() string {
	if m.Mask == math.MaxUint32 {
		return fmt.Sprintf("ct mark 0x%08x", m.Value)
	}
	return fmt.Sprintf("ct mark & 0x%08x == 0x%08x", m.Mask, m.Value)
}

func (m SetConnMark) String() string { return fmt.Sprintf("ct mark set 0x%08x", m.Value) }

func (ResetFlag) String() string { return "tcp flags rst" }

func (Reset) String() string { return "reject with tcp reset" }

func (b TimeBefore) String() string { return fmt.Sprintf("meta time < %d", b.Second) }

func (Counter) String() string { return "counter" }

func (Masquerade) String() string { return "masquerade fully-random" }

func (s KeepSource) String() string {
	if s.Field == IP6Source {
		return "snat ip6 to ip6 saddr"
	}
	return "snat ip to " + s.Field.String()
}

func (d KeepDestination) String() string {
	if d.Field == IP6Destination {
		return "dnat ip6 to ip6 daddr"
	}
	return "dnat ip to " + d.Field.String()
}

func (n SourceNAT) String() string {
	to := n.To.String()
	if n.FirstPort != 0 {
		to = fmt.Sprintf("%s-%d fully-random", netip.AddrPortFrom(n.To, n.FirstPort), n.LastPort)
	} else if n.RandomPort {
		to += " fully-random"
	}
	if n.To.Is6() {
		return "snat ip6 to " + to
	}
	return "snat ip to " + to
}
