package nft

import (
	"net/netip"
	"strings"

	"github.com/kithnet/kith/policy/ruleset"
)

// fullRuleset returns a ruleset that uses every type, expression and verdict of package ruleset.
func fullRuleset() ruleset.Ruleset {
	r := ruleset.Ruleset{Sets: map[string]*ruleset.Set{}, Chains: map[string]*ruleset.Chain{}}
	addAllSetTypes(r)
	addAllExprTypes(r)
	return r
}

func addAllSetTypes(r ruleset.Ruleset) {
	const (
		name, mac, ip4, ip6 = ruleset.TypeIfName, ruleset.TypeEtherAddr, ruleset.TypeIPv4Addr, ruleset.TypeIPv6Addr
		proto, port, class  = ruleset.TypeInetProto, ruleset.TypeInetService, ruleset.TypeClassID
	)
	jump := ruleset.Value{Verdict: ruleset.Verdict{Kind: ruleset.Jump, Chain: "in_1"}}
	veth := "kith-0123456789\x00"
	putSet(r, "identity4", setShape{key: keyTypes{ip4}, data: class}, exactKey(ipBytes("10.1.0.5")), ruleset.Value{Priority: 0x89abcdef})
	putSet(r, "identity6", setShape{key: keyTypes{ip6}, data: class}, exactKey(ipBytes("fd00::5")), ruleset.Value{Priority: 0x10002})
	putSet(r, "ingress4", setShape{key: keyTypes{ip4}, data: ruleset.TypeVerdict}, exactKey(ipBytes("10.1.0.5")), jump)
	putSet(r, "ingress6", setShape{key: keyTypes{ip6}, data: ruleset.TypeVerdict}, exactKey(ipBytes("fd00::5")), jump)
	putSet(r, "self4", setShape{key: keyTypes{ip4, ip4}}, exactKey(ipBytes("10.1.0.5"), ipBytes("10.1.0.5")), ruleset.Value{})
	putSet(r, "self6", setShape{key: keyTypes{ip6, ip6}}, exactKey(ipBytes("fd00::5"), ipBytes("fd00::5")), ruleset.Value{})
	putSet(r, "pods4", setShape{key: keyTypes{name, mac, ip4}}, exactKey(veth, "\x02\x00\x00\x00\x00\x01", ipBytes("10.1.0.5")), ruleset.Value{})
	putSet(r, "pods6", setShape{key: keyTypes{name, mac, ip6}}, exactKey(veth, "\x02\x00\x00\x00\x00\x01", ipBytes("fd00::5")), ruleset.Value{})
	putSet(r, "opened", setShape{key: keyTypes{name}}, exactKey(veth), ruleset.Value{})
	putSet(r, "names", setShape{key: keyTypes{proto}}, exactKey("\x06"), ruleset.Value{})
	putSet(r, "subjects4", setShape{key: keyTypes{ip4}}, exactKey(ipBytes("10.1.0.5")), ruleset.Value{})
	putSet(r, "subjects6", setShape{key: keyTypes{ip6}}, exactKey(ipBytes("fd00::5")), ruleset.Value{})
	putSet(r, "cluster4", setShape{key: keyTypes{ip4}, interval: true}, rangeKey(ipBytes("10.0.0.0"), ipBytes("10.255.255.255")), ruleset.Value{})
	r.Sets["cluster4"].Elements[rangeKey(ipBytes("11.0.0.0"), ipBytes("11.0.0.6"))] = ruleset.Value{}
	r.Sets["cluster4"].Elements[rangeKey(ipBytes("250.0.0.0"), ipBytes("255.255.255.255"))] = ruleset.Value{}
	putSet(r, "cluster6", setShape{key: keyTypes{ip6}, interval: true}, rangeKey(ipBytes("fd00::"), ipBytes("fd00::ffff")), ruleset.Value{})
	putSet(r, "in_1_any", setShape{key: keyTypes{class}}, exactKey("\x89\xab\xcd\xef"), ruleset.Value{})
	putSet(r, "in_1_port", setShape{key: keyTypes{class, proto, port}}, exactKey("\x89\xab\xcd\xef", "\x06", "\x00\x50"), ruleset.Value{})
	putSet(r, "in_1_range", setShape{key: keyTypes{class, proto, port}, interval: true},
		ruleset.Key{Low: exactKey("\x89\xab\xcd\xef", "\x06", "\x00\x50").Low, High: exactKey("\x89\xab\xcd\xef", "\x06", "\x00\x5a").Low}, ruleset.Value{})
	putSet(r, "in_1_block4", setShape{key: keyTypes{ip4, proto, port}, interval: true},
		ruleset.Key{Low: exactKey(ipBytes("10.0.0.0"), "\x00", "\x00\x00").Low, High: exactKey(ipBytes("10.255.255.255"), "\xff", "\xff\xff").Low}, ruleset.Value{})
	putSet(r, "in_1_block6", setShape{key: keyTypes{ip6, proto, port}, interval: true},
		ruleset.Key{Low: exactKey(ipBytes("fd00::"), "\x06", "\x00\x01").Low, High: exactKey(ipBytes("fd00::ffff"), "\x06", "\x00\x01").Low}, ruleset.Value{})
	putSet(r, "ports_1", setShape{key: keyTypes{port, proto}, interval: true},
		ruleset.Key{Low: exactKey("\x00\x00", "\x84").Low, High: exactKey("\xff\xff", "\x84").Low}, ruleset.Value{})
	putSet(r, "in_1_any.1", setShape{key: keyTypes{class}}, exactKey("\x89\xab\xcd\xef"), ruleset.Value{})
	putSet(r, "ways_1", setShape{key: keyTypes{port, proto}, data: ruleset.TypeVerdict, interval: true},
		ruleset.Key{Low: exactKey("\x00\x50", "\x06").Low, High: exactKey("\x00\x5a", "\x06").Low}, ruleset.Value{Verdict: ruleset.Verdict{Kind: ruleset.Jump, Chain: "empty"}})
	pairs4 := ruleset.SetSpec{Name: "dns4_www.example.com", Key: keyTypes{ip4, ip4}, Dynamic: true}
	pairs6 := ruleset.SetSpec{Name: "active6_.a_b.example.com", Key: keyTypes{ip6, ip6}, Dynamic: true}
	for _, s := range []ruleset.SetSpec{pairs4, pairs6} {
		r.Sets[s.Name] = &ruleset.Set{SetSpec: s, Elements: map[ruleset.Key]ruleset.Value{}}
	}
	putSet(r, "proved4_1500", setShape{key: keyTypes{ruleset.TypeQuoted4}}, exactKey(ipBytes("10.9.0.2")), ruleset.Value{})
	putSet(r, "proved6_1400", setShape{key: keyTypes{ruleset.TypeQuoted6}}, exactKey(ipBytes("fd00::2")), ruleset.Value{})
	putSet(r, "tunnels", setShape{key: keyTypes{proto, port}}, exactKey("\x11", "\xca\x6c"), ruleset.Value{})
	putSet(r, "in_1_empty", setShape{key: keyTypes{class, proto, port}, interval: true}, ruleset.Key{}, ruleset.Value{})
	delete(r.Sets["in_1_empty"].Elements, ruleset.Key{})
}

func addAllExprTypes(r ruleset.Ruleset) {
	type f = []ruleset.Field
	accept, drop := ruleset.Verdict{Kind: ruleset.Accept}, ruleset.Verdict{Kind: ruleset.Drop}
	goTo := ruleset.Verdict{Kind: ruleset.Goto, Chain: "allowed"}
	subject := f{ruleset.Priority, ruleset.L4Proto, ruleset.DestinationPort}
	answer := f{ruleset.Priority, ruleset.L4Proto, ruleset.SourcePort}
	putChain(r, "allowed", nil, exprList{ruleset.ClearPriority{}})
	putChain(r, "empty", nil)
	putChain(r, "rewrite", nil, exprList{ruleset.SourceToServer{Field: ruleset.IPSource}}, exprList{ruleset.SourceToServer{Field: ruleset.IP6Source}})
	putChain(r, "names", nil,
		exprList{ruleset.Lookup{Fields: f{ruleset.OriginalSource, ruleset.ReplySource}, Set: "dns4_www.example.com"},
			ruleset.Update{Fields: f{ruleset.OriginalSource, ruleset.ReplySource}, Set: "dns4_www.example.com"}, goTo},
		exprList{ruleset.State{States: ruleset.StateEstablished}, ruleset.Lookup{Fields: f{ruleset.OriginalSource6, ruleset.ReplySource6}, Set: "active6_.a_b.example.com"},
			ruleset.Update{Fields: f{ruleset.OriginalSource6, ruleset.ReplySource6}, Set: "active6_.a_b.example.com"}, accept},
	)
	putChain(r, "in_1", nil,
		exprList{ruleset.ClearPriority{}},
		exprList{ruleset.SetPriorityFromMap{Field: ruleset.OriginalSource, Map: "identity4"}},
		exprList{ruleset.SetPriorityFromMap{Field: ruleset.OriginalSource6, Map: "identity6"}},
		exprList{ruleset.Lookup{Fields: f{ruleset.Priority}, Set: "in_1_any"}, goTo},
		exprList{ruleset.Direction{Of: ruleset.Original}, ruleset.Lookup{Fields: subject, Set: "in_1_port"}, goTo},
		exprList{ruleset.Direction{Of: ruleset.Reply}, ruleset.Lookup{Fields: answer, Set: "in_1_port"}, goTo},
		exprList{ruleset.Direction{Of: ruleset.Original}, ruleset.Lookup{Fields: subject, Set: "in_1_range"}, goTo},
		exprList{ruleset.Direction{Of: ruleset.Reply}, ruleset.Lookup{Fields: answer, Set: "in_1_range"}, goTo},
		exprList{ruleset.Lookup{Fields: f{ruleset.OriginalSource, ruleset.L4Proto, ruleset.DestinationPort}, Set: "in_1_block4"}, goTo},
		exprList{ruleset.Lookup{Fields: f{ruleset.OriginalSource6, ruleset.L4Proto, ruleset.SourcePort}, Set: "in_1_block6"}, goTo},
		exprList{ruleset.Lookup{Fields: f{ruleset.DestinationPort, ruleset.L4Proto}, Set: "ports_1"}, ruleset.Lookup{Fields: f{ruleset.Priority}, Set: "in_1_any.1"}, goTo},
		exprList{ruleset.Direction{Of: ruleset.Reply}, ruleset.VerdictMap{Fields: f{ruleset.SourcePort, ruleset.L4Proto}, Map: "ways_1"}},
		exprList{ruleset.State{States: ruleset.StateRelated}, ruleset.Protocol{Number: 1}, goTo},
		exprList{ruleset.State{States: ruleset.StateRelated}, ruleset.ICMPType{Protocol: 1, Type: 3}, goTo},
		exprList{ruleset.State{States: ruleset.StateRelated}, ruleset.ICMPType{Protocol: 58, Type: 2}, goTo},
		exprList{ruleset.HasDNAT{}, ruleset.Counter{}, drop},
		exprList{ruleset.PriorityIsZero{}, ruleset.Lookup{Fields: f{ruleset.Priority}, Set: "in_1_any"}, ruleset.SetPriorityUnknown{}},
		exprList{ruleset.ResetFlag{}, accept},
		exprList{ruleset.Protocol{Number: 6}, ruleset.Lookup{Fields: f{ruleset.IPSource}, Set: "subjects4"}, ruleset.Counter{}, ruleset.Reset{}},
		exprList{ruleset.TimeBefore{Second: 1766246400}, goTo},
		exprList{ruleset.SetArrived{}},
		exprList{ruleset.ToLoopback{}, drop},
		exprList{ruleset.Arrived{}, accept},
		exprList{ruleset.Unconfirmed{}, ruleset.OverRate{PerSecond: 32, Burst: 64}, ruleset.Counter{}, drop},
		exprList{ruleset.Log{Prefix: "egress", PerSecond: 100, Burst: 200}},
		exprList{ruleset.Log{Prefix: "ingress", PerSecond: 10, Burst: 5}, ruleset.Counter{}, drop},
		exprList{ruleset.ConnMark{Mask: 0x01ffffff}, ruleset.SetConnMark{Value: 0x84000000}},
		exprList{ruleset.ConnMark{Mask: 0xffffffff, Value: 0x86000000}, accept},
		exprList{ruleset.Mark{Mask: 0x4b000000, Value: 0x4a000000}, ruleset.SetMark{Mask: 0x4b000000, Value: 0x4b000000}},
		exprList{ruleset.ConnLabel{Bit: 125}, ruleset.SYNACK{}, ruleset.AddConnLabel{Bit: 127}, ruleset.SetMark{Mask: 0x4b000000, Value: 0x4a000000}},
		exprList{ruleset.Counter{}, drop},
	)
	r.Chains["in_1"].Rules[17].Comment = "ns/policy,ns/policy-2"
	r.Chains["in_1"].Rules[0].Comment = strings.Repeat("x", maxCommentLen)
	putChain(r, "forward", &ruleset.Hook{Type: "filter", Name: "forward", Priority: 0},
		exprList{ruleset.ClampMSS{}},
		exprList{ruleset.SYNFlag{}, ruleset.NoDNAT{}, ruleset.Mark{Mask: ruleset.ArrivedBit}, accept},
		exprList{ruleset.ECT1{}, ruleset.NotFromLoopback{}, ruleset.ToEthernet{}, accept},
		exprList{ruleset.InterfaceGroup{Field: ruleset.InInterface, Number: 0x01020304}, ruleset.InterfaceGroup{Field: ruleset.OutInterface, Number: 7}, accept},
		exprList{ruleset.Protocol{Number: 17}, ruleset.PortIs{Field: ruleset.SourcePort, Number: 0x0304}, accept},
		exprList{ruleset.Protocol{Number: 17}, ruleset.PortIs{Field: ruleset.DestinationPort, Number: 1}, accept},
		exprList{inPrefix(ruleset.IPSource, ruleset.Equal, "10.244.0.0/16"), inPrefix(ruleset.IPDestination, ruleset.NotEqual, "127.0.0.0/8"), accept},
		exprList{inPrefix(ruleset.IPSource, ruleset.NotEqual, "10.244.1.0/24"), inPrefix(ruleset.IPDestination, ruleset.Equal, "192.0.2.1/32"), accept},
		exprList{inPrefix(ruleset.IP6Source, ruleset.Equal, "fd00:1::/64"), inPrefix(ruleset.IP6Destination, ruleset.NotEqual, "fd00:2::/61"), accept},
		exprList{ruleset.Lookup{Fields: f{ruleset.OriginalSource, ruleset.ReplySource}, Set: "self4"}, accept},
		exprList{ruleset.Lookup{Fields: f{ruleset.OriginalSource6, ruleset.ReplySource6}, Set: "self6"}, accept},
		exprList{ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}, ruleset.Verdict{Kind: ruleset.Jump, Chain: "in_1"}},
		exprList{ruleset.State{States: ruleset.StateNew}, ruleset.NotSYN{}, drop},
		exprList{ruleset.State{States: ruleset.StateEstablished}, ruleset.Verdict{Kind: ruleset.Return}},
		exprList{ruleset.VerdictMap{Fields: f{ruleset.ReplySource}, Map: "ingress4"}},
		exprList{ruleset.VerdictMap{Fields: f{ruleset.ReplySource6}, Map: "ingress6"}},
	)
	putChain(r, "guard", &ruleset.Hook{Type: "filter", Name: "prerouting", Priority: -300},
		exprList{ruleset.Interface{Field: ruleset.InInterface, Name: "kith-*"}, ruleset.Lookup{Fields: f{ruleset.InInterface, ruleset.EtherSource, ruleset.IPSource}, Op: ruleset.NotEqual, Set: "pods4"}, drop},
		exprList{ruleset.Interface{Field: ruleset.InInterface, Name: "kith-*"}, ruleset.Lookup{Fields: f{ruleset.InInterface, ruleset.EtherSource, ruleset.IP6Source}, Op: ruleset.NotEqual, Set: "pods6"}, drop},
		exprList{ruleset.Interface{Field: ruleset.InInterface, Name: "kith-*"}, ruleset.ICMPType{Protocol: 58, Type: 134}, drop},
		exprList{ruleset.Interface{Field: ruleset.InInterface, Op: ruleset.NotEqual, Name: "kith0"}, ruleset.Lookup{Fields: f{ruleset.IPSource}, Set: "cluster4"}, ruleset.Counter{}, drop},
		exprList{ruleset.Interface{Field: ruleset.InInterface, Op: ruleset.NotEqual, Name: "kith0"}, ruleset.Lookup{Fields: f{ruleset.IP6Source}, Set: "cluster6"}, ruleset.Counter{}, drop},
		exprList{ruleset.Lookup{Fields: f{ruleset.IPSource}, Set: "subjects4"}, ruleset.Lookup{Fields: f{ruleset.IPDestination}, Op: ruleset.NotEqual, Set: "cluster4"}, drop},
		exprList{ruleset.Lookup{Fields: f{ruleset.L4Proto}, Set: "names"}, accept},
	)
	putChain(r, "after", &ruleset.Hook{Type: "filter", Name: "postrouting", Priority: 150},
		exprList{ruleset.Interface{Field: ruleset.OutInterface, Name: "kith-*"}, ruleset.Lookup{Fields: f{ruleset.OutInterface}, Op: ruleset.NotEqual, Set: "opened"}, drop},
		exprList{ruleset.Interface{Field: ruleset.OutInterface, Op: ruleset.NotEqual, Name: "kith-*"}, ruleset.Lookup{Fields: f{ruleset.IP6Destination}, Set: "cluster6"}, drop},
	)
	putChain(r, "proved4_1500", nil, exprList{ruleset.MTUBelow{Protocol: 1, Size: 1500}, ruleset.Counter{}, drop})
	putChain(r, "proved6_1400", nil, exprList{ruleset.MTUBelow{Protocol: 58, Size: 1400}, ruleset.Counter{}, drop})
	putChain(r, "output", &ruleset.Hook{Type: "filter", Name: "output", Priority: 10},
		exprList{ruleset.Protocol{Number: 1}, ruleset.Lookup{Fields: f{ruleset.Priority, ruleset.ConnProtocol, ruleset.ServerPort}, Set: "in_1_port"}, goTo},
		exprList{ruleset.Protocol{Number: 58}, ruleset.Lookup{Fields: f{ruleset.ServerPort, ruleset.ConnProtocol}, Set: "ports_1"}, goTo},
		exprList{ruleset.Protocol{Number: 1}, ruleset.VerdictMap{Fields: f{ruleset.ServerPort, ruleset.ConnProtocol}, Map: "ways_1"}},
		exprList{ruleset.Lookup{Fields: f{ruleset.L4Proto, ruleset.SourcePort}, Set: "tunnels"}, ruleset.SetDontFragment{}}, exprList{ruleset.FragmentedProbe{}, ruleset.Counter{}}, exprList{ruleset.Counter{}})
	putChain(r, "input", &ruleset.Hook{Type: "filter", Name: "input", Priority: -5},
		exprList{ruleset.FragmentationNeeded{}, ruleset.Lookup{Fields: f{ruleset.QuotedDestination}, Set: "proved4_1500"}, ruleset.Verdict{Kind: ruleset.Jump, Chain: "proved4_1500"}},
		exprList{ruleset.ICMPType{Protocol: 58, Type: 2}, ruleset.Lookup{Fields: f{ruleset.QuotedDestination6}, Set: "proved6_1400"}, ruleset.Verdict{Kind: ruleset.Jump, Chain: "proved6_1400"}},
		exprList{ruleset.Counter{}, accept})
	putChain(r, "reserved", &ruleset.Hook{Type: "nat", Name: "prerouting", Priority: -190},
		exprList{ruleset.SYNFlag{}, ruleset.Unroutable{}, ruleset.Counter{}, ruleset.Reset{}},
		exprList{ruleset.KeepDestination{Field: ruleset.IPDestination}}, exprList{ruleset.KeepDestination{Field: ruleset.IP6Destination}})
	putChain(r, "nat", &ruleset.Hook{Type: "nat", Name: "postrouting", Priority: 100},
		exprList{ruleset.Lookup{Fields: f{ruleset.OriginalDestination}, Set: "cluster4"}, accept},
		exprList{ruleset.Lookup{Fields: f{ruleset.OriginalDestination6}, Set: "cluster6"}, accept},
		exprList{ruleset.Lookup{Fields: f{ruleset.IPDestination}, Op: ruleset.NotEqual, Set: "cluster4"}, ruleset.Masquerade{}},
		exprList{ruleset.Lookup{Fields: f{ruleset.IPSource}, Op: ruleset.NotEqual, Set: "subjects4"}, ruleset.SourceNAT{To: netip.MustParseAddr("10.244.1.1")}},
		exprList{ruleset.Protocol{Number: 6}, ruleset.Lookup{Fields: f{ruleset.IPSource}, Set: "subjects4"}, ruleset.SourceNAT{To: netip.MustParseAddr("192.0.2.1"), FirstPort: 10251, LastPort: 51819}},
		exprList{ruleset.Lookup{Fields: f{ruleset.IPSource}, Set: "subjects4"}, ruleset.KeepSource{Field: ruleset.IPSource}},
		exprList{ruleset.Interface{Field: ruleset.OutInterface, Name: "kith0"}, ruleset.KeepSource{Field: ruleset.IP6Source}},
		exprList{ruleset.Lookup{Fields: f{ruleset.IP6Source}, Set: "cluster6"}, ruleset.SourceNAT{To: netip.MustParseAddr("fd00:1::1")}})
}

type (
	exprList = []ruleset.Expr
	keyTypes = []ruleset.Type
	setShape struct {
		key      []ruleset.Type
		data     ruleset.Type
		interval bool
	}
)

func putSet(r ruleset.Ruleset, name string, s setShape, k ruleset.Key, v ruleset.Value) {
	r.Sets[name] = &ruleset.Set{
		SetSpec:  ruleset.SetSpec{Name: name, Key: s.key, Data: s.data, Interval: s.interval},
		Elements: map[ruleset.Key]ruleset.Value{k: v},
	}
}

func putChain(r ruleset.Ruleset, name string, hook *ruleset.Hook, rules ...[]ruleset.Expr) {
	c := &ruleset.Chain{ChainSpec: ruleset.ChainSpec{Name: name, Hook: hook}}
	for _, exprs := range rules {
		c.Rules = append(c.Rules, ruleset.Rule{Exprs: exprs})
	}
	r.Chains[name] = c
}

// exactKey returns the key of an element without intervals. The fields of a concatenation are padded to four bytes.
func exactKey(fields ...string) ruleset.Key {
	if len(fields) == 1 {
		return ruleset.Key{Low: fields[0]}
	}
	var k strings.Builder
	for _, f := range fields {
		k.WriteString(f + strings.Repeat("\x00", (4-len(f)%4)%4))
	}
	return ruleset.Key{Low: k.String()}
}

func rangeKey(low, high string) ruleset.Key { return ruleset.Key{Low: low, High: high} }

func ipBytes(s string) string { return string(netip.MustParseAddr(s).AsSlice()) }

func inPrefix(field ruleset.Field, op ruleset.Op, prefix string) ruleset.InPrefix {
	return ruleset.InPrefix{Field: field, Op: op, Prefix: netip.MustParsePrefix(prefix)}
}
