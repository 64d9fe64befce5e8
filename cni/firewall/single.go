package firewall

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/bits"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"
)

// meeting is what is known of how a rule and pods' packets meet.
type meeting int

const (
	unknown meeting = iota // the rule looks at something that may keep them apart
	never
	some // all that it looks at, some of them have
)

// reader reads what a rule looks at, expression by expression.
type reader struct {
	prefix   string // of our interfaces
	networks []netip.Prefix
	six      bool
	loaded   expr.Any
	mask     []byte
	looks    bool // at anything
	named    bool // our interfaces, or addresses of pods
	words    []string
}

func (r *reader) say(format string, args ...any) {
	r.words = append(r.words, fmt.Sprintf(format, args...))
}

// meets says whether a rule is for packets of pods.
func (r *reader) meets(rule *nftables.Rule) meeting {
	out := some
	for _, e := range rule.Exprs {
		now := r.expression(e)
		if now == never {
			return never
		}
		out = min(out, now)
	}
	return out
}

func (r *reader) expression(e expr.Any) meeting {
	switch e := e.(type) {
	case *expr.Counter, *expr.Log, *expr.Verdict, *expr.Reject, *expr.Target:
		return some
	case *expr.Match: // older iptables have modules for ports
		if e.Name == "comment" {
			return some
		}
		r.looks = true
		tcp, isTCP := e.Info.(*xt.Tcp)
		if e.Name == "udp" || isTCP && tcp.FlagsMask == 0 && tcp.Option == 0 {
			r.say("some ports")
			return some
		}
	case *expr.Meta, *expr.Payload, *expr.Ct:
		r.looks, r.loaded, r.mask = true, e, nil
		return some
	case *expr.Bitwise:
		r.mask = e.Mask
		return some
	case *expr.Cmp:
		if len(e.Data) > 0 {
			return r.compare(e)
		}
	case *expr.Lookup:
		if l, ok := r.loaded.(*expr.Payload); ok && ofPort(l) && !e.IsDestRegSet {
			r.say("some ports")
			return some
		}
	}
	return unknown
}

// compare is about a value that was loaded before.
func (r *reader) compare(c *expr.Cmp) meeting {
	switch l := r.loaded.(type) {
	case *expr.Meta:
		switch l.Key {
		case expr.MetaKeyNFPROTO:
			r.six = c.Data[0] == byte(nftables.TableFamilyIPv6)
			return some
		case expr.MetaKeyL4PROTO:
			r.say("%s", protocol(c.Data[0]))
			return some
		case expr.MetaKeyIIFNAME, expr.MetaKeyOIFNAME:
			return r.ofInterface(l.Key, c)
		}
	case *expr.Payload:
		switch {
		case !ofPort(l):
			return r.address(l, c)
		case l.Offset == 2 && len(c.Data) == 2 && c.Op == expr.CmpOpEq:
			r.say("port %d", binary.BigEndian.Uint16(c.Data))
		default:
			r.say("some ports")
		}
		return some
	case *expr.Ct:
		// A packet of a pod that belongs to no connection nobody misses.
		const connected = expr.CtStateBitNEW | expr.CtStateBitESTABLISHED
		if l.Key == expr.CtKeySTATE && len(r.mask) == 4 && c.Op == expr.CmpOpNeq {
			if binary.NativeEndian.Uint32(r.mask)&connected == 0 {
				return never
			}
			return some
		}
	}
	return unknown
}

// ofPort says whether a value is one of the packet's ports. Rules that look at flags are against packets that nobody sends who means well.
func ofPort(l *expr.Payload) bool {
	return l.Base == expr.PayloadBaseTransportHeader && l.Offset <= 2 && l.Len == 2
}

func protocol(number byte) string {
	switch number {
	case unix.IPPROTO_TCP:
		return "TCP"
	case unix.IPPROTO_UDP:
		return "UDP"
	}
	return fmt.Sprintf("protocol %d", number)
}

// ofInterface: what comes from or goes to another interface than ours may be of a pod, or not.
func (r *reader) ofInterface(key expr.MetaKey, c *expr.Cmp) meeting {
	name := string(bytes.TrimRight(c.Data, "\x00"))
	if !bytes.HasSuffix(c.Data, []byte{0}) {
		name += "*"
	}
	if c.Op != expr.CmpOpEq || !strings.HasPrefix(name, r.prefix) {
		return unknown
	}
	way := "from"
	if key == expr.MetaKeyOIFNAME {
		way = "to"
	}
	r.named = true
	r.say("%s interface %s", way, name)
	return some
}

// address: a rule is for pods if it names addresses of theirs.
func (r *reader) address(l *expr.Payload, c *expr.Cmp) meeting {
	source, size, next := uint32(12), 4, uint32(9)
	if r.six {
		source, size, next = 8, 16, 6
	}
	if l.Base == expr.PayloadBaseNetworkHeader && l.Offset == next && l.Len == 1 && c.Op == expr.CmpOpEq {
		r.say("%s", protocol(c.Data[0]))
		return some
	}
	length := len(c.Data) * 8
	if r.mask != nil {
		length = 0
		for _, b := range r.mask {
			length += bits.OnesCount8(b)
		}
	}
	data := make([]byte, size)
	from, to := l.Offset == source, l.Offset == source+uint32(size)
	if l.Base != expr.PayloadBaseNetworkHeader || !from && !to || copy(data, c.Data) < len(c.Data) || c.Op != expr.CmpOpEq {
		return unknown
	}
	address, _ := netip.AddrFromSlice(data)
	named := netip.PrefixFrom(address, length)
	if !slices.ContainsFunc(r.networks, named.Overlaps) {
		return never
	}
	way := "from"
	if to {
		way = "to"
	}
	r.named = true
	r.say("%s %s", way, strings.TrimSuffix(named.String(), fmt.Sprintf("/%d", address.BitLen())))
	return some
}

// search finds single rules that drop packets of pods: in chains that some packets of theirs come to.
type search struct {
	*Keeper
	networks []netip.Prefix
	left     int // how many chains are still looked at
	seen     map[string]bool
	found    []string
}

const (
	mostChains = 100
	mostFound  = 10
)

// forwards says whether what pods send and receive comes to a base chain.
func forwards(c *nftables.Chain) bool {
	hooks := []nftables.ChainHook{*nftables.ChainHookPrerouting, *nftables.ChainHookForward, *nftables.ChainHookPostrouting}
	families := []nftables.TableFamily{nftables.TableFamilyINet, nftables.TableFamilyIPv4, nftables.TableFamilyIPv6}
	return c.Hooknum != nil && slices.Contains(hooks, *c.Hooknum) && slices.Contains(families, c.Table.Family) &&
		c.Type == nftables.ChainTypeFilter && !slices.Contains(busy(), c.Table.Name)
}

// single returns the rules behind a base chain that drop some of pods' packets.
func (k *Keeper) single(c *nftables.Chain) ([]string, error) {
	k.mu.Lock()
	s := search{Keeper: k, networks: k.networks, left: mostChains, seen: map[string]bool{}}
	k.mu.Unlock()
	_, err := s.through(c)
	return s.found, err
}

// through looks at a chain, and at those to which its rules send pods' packets. It reports whether packets go on behind it, as far as can
// be known: where a rule lets pods through by name, somebody has thought of them.
func (s *search) through(c *nftables.Chain) (goesOn bool, err error) {
	if s.seen[c.Name] || s.left == 0 || strings.HasPrefix(c.Name, "KUBE-") {
		return true, nil
	}
	s.seen[c.Name] = true
	s.left--
	rules, err := s.conn.GetRules(c.Table, c)
	if err != nil {
		return false, fmt.Errorf("list rules: %w", err)
	}
	for _, rule := range rules {
		r := reader{prefix: s.prefix, networks: s.networks, six: c.Table.Family == nftables.TableFamilyIPv6}
		if r.meets(rule) != some || len(rule.Exprs) == 0 {
			continue
		}
		if drops(rule) {
			if !r.looks {
				return false, nil // closes has it
			}
			s.say(c, rule, r.words)
			continue
		}
		verdict, ok := rule.Exprs[len(rule.Exprs)-1].(*expr.Verdict)
		switch {
		case !ok:
		case verdict.Kind == expr.VerdictAccept && (r.named || !r.looks):
			return false, nil
		case verdict.Kind == expr.VerdictReturn && !r.looks:
			return true, nil
		case verdict.Kind == expr.VerdictJump || verdict.Kind == expr.VerdictGoto:
			if on, err := s.through(&nftables.Chain{Name: verdict.Chain, Table: c.Table}); !on || err != nil {
				return false, err
			}
		}
	}
	return true, nil
}

// drops says whether a rule drops what it is for.
func drops(r *nftables.Rule) bool {
	return ends(&nftables.Rule{Exprs: r.Exprs[len(r.Exprs)-1:]})
}

func (s *search) say(c *nftables.Chain, rule *nftables.Rule, words []string) {
	if len(s.found) == mostFound {
		return
	}
	in := fmt.Sprintf("%s %s %s", familyName(c.Table.Family), c.Table.Name, c.Name)
	s.found = append(s.found, fmt.Sprintf(
		"another firewall drops pod traffic that policies may allow (%s), in the rule with handle %d: see nft -a list chain %s",
		strings.Join(words, ", "), rule.Handle, in,
	))
}
