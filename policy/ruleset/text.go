package ruleset

import (
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
)

// String returns the ruleset in a form that nft -f can load, with sets, elements and chains sorted.
func (r Ruleset) String() string { return r.AsTable(Table) }

// AsTable is like String, for the inet table with the given name.
func (r Ruleset) AsTable(table string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "table inet %s {\n", table)
	for _, name := range slices.Sorted(maps.Keys(r.Sets)) {
		s := r.Sets[name]
		fmt.Fprintf(&b, "\t%s %s {\n\t\t%s\n", s.nftKeyword(), name, strings.Join(s.declarationLines(), "\n\t\t"))
		if len(s.Elements) > 0 {
			b.WriteString("\t\telements = {\n")
			for _, k := range slices.SortedFunc(maps.Keys(s.Elements), Key.Compare) {
				fmt.Fprintf(&b, "\t\t\t%s,\n", s.formatElement(k, s.Elements[k]))
			}
			b.WriteString("\t\t}\n")
		}
		b.WriteString("\t}\n")
	}
	for _, name := range slices.Sorted(maps.Keys(r.Chains)) {
		c := r.Chains[name]
		fmt.Fprintf(&b, "\tchain %s {\n", name)
		if c.Hook != nil {
			fmt.Fprintf(&b, "\t\t%s\n", c.Hook)
		}
		for _, rule := range c.Rules {
			fmt.Fprintf(&b, "\t\t%s\n", rule)
		}
		b.WriteString("\t}\n")
	}
	b.WriteString("}\n")
	return b.String()
}

// String returns the base chain declaration in nft syntax.
func (h Hook) String() string {
	return fmt.Sprintf("type %s hook %s priority %d; policy accept;", h.Type, h.Name, h.Priority)
}

// String returns the rule in nft syntax.
func (r Rule) String() string {
	s := make([]string, len(r.Exprs))
	for i, e := range r.Exprs {
		s[i] = e.String()
	}
	if r.Comment != "" {
		s = append(s, fmt.Sprintf("comment %q", r.Comment))
	}
	return strings.Join(s, " ")
}

// String returns the transaction as commands for nft -f. They assume that the table exists.
func (t Transaction) String() string {
	var b strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	if t.Replace {
		line("delete table inet %s", Table)
	}
	for _, s := range t.AddSets {
		line("add %s inet %s %s { %s; }", s.nftKeyword(), Table, s.Name, strings.Join(s.declarationLines(), "; "))
	}
	for _, c := range t.AddChains {
		if c.Hook != nil {
			line("add chain inet %s %s { %s }", Table, c.Name, c.Hook)
			continue
		}
		line("add chain inet %s %s", Table, c.Name)
	}
	for _, e := range t.DeleteElements {
		line("delete element inet %s %s { %s }", Table, e.Set, SpecOf(e.Set).formatElement(e.Key, e.Value))
	}
	for _, e := range t.AddElements {
		line("add element inet %s %s { %s }", Table, e.Set, SpecOf(e.Set).formatElement(e.Key, e.Value))
	}
	for _, c := range t.SetRules {
		line("flush chain inet %s %s", Table, c.Name)
		for _, r := range c.Rules {
			line("add rule inet %s %s %s", Table, c.Name, r)
		}
	}
	for _, c := range t.DeleteChains {
		line("delete chain inet %s %s", Table, c)
	}
	for _, s := range t.DeleteSets {
		line("delete set inet %s %s", Table, s)
	}
	return b.String()
}

func (s SetSpec) nftKeyword() string {
	if s.Data == TypeNone {
		return "set"
	}
	return "map"
}

// declarationLines returns the type, flags and timeout of the set in nft syntax.
func (s SetSpec) declarationLines() []string {
	key := make([]string, len(s.Key))
	for i, t := range s.Key {
		key[i] = t.String()
	}
	keyword := "type "
	if s.Key[0] == TypeQuoted4 || s.Key[0] == TypeQuoted6 {
		keyword = "typeof "
	}
	typ := keyword + strings.Join(key, " . ")
	if s.Data != TypeNone {
		typ += " : " + s.Data.String()
	}
	if s.Dynamic {
		return []string{typ, "flags dynamic,timeout", "timeout " + strings.TrimSuffix(DynamicSetTimeout.String(), "0m0s")}
	}
	if s.Interval {
		return []string{typ, "flags interval"}
	}
	return []string{typ}
}

func (s SetSpec) formatElement(k Key, v Value) string {
	switch s.Data {
	case TypeVerdict:
		return s.KeyText(k) + " : " + v.Verdict.String()
	case TypeClassID:
		return s.KeyText(k) + " : " + formatClassID(v.Priority)
	}
	return s.KeyText(k)
}

// KeyText returns a key of the set in nft syntax.
func (s SetSpec) KeyText(k Key) string {
	low := s.Split(k.Low)
	high := low
	if k.High != "" {
		high = s.Split(k.High)
	}
	out := make([]string, len(low))
	for i, l := range low {
		out[i] = s.Key[i].formatValue(l)
		if high[i] != l {
			out[i] += "-" + s.Key[i].formatValue(high[i])
		}
	}
	return strings.Join(out, " . ")
}

// formatValue returns the raw bytes v of a key field in nft syntax.
func (t Type) formatValue(v string) string {
	switch t {
	case TypeIfName:
		return fmt.Sprintf("%q", strings.TrimRight(v, "\x00"))
	case TypeEtherAddr:
		return strings.ReplaceAll(fmt.Sprintf("% x", v), " ", ":")
	case TypeIPv4Addr, TypeIPv6Addr:
		a, _ := netip.AddrFromSlice([]byte(v))
		return a.String()
	case TypeQuoted4, TypeQuoted6:
		return fmt.Sprintf("0x%x", v)
	case TypeInetProto:
		return strings.ToLower(identity.Protocol(v[0]).String())
	case TypeInetService:
		return fmt.Sprint(binary.BigEndian.Uint16([]byte(v)))
	case TypeClassID:
		return formatClassID(binary.BigEndian.Uint32([]byte(v)))
	}
	return fmt.Sprintf("%x", v)
}

// formatClassID formats a packet priority as nft does, as a traffic control class ID (major:minor).
func formatClassID(n uint32) string { return fmt.Sprintf("%x:%x", n>>16, n&0xffff) }
