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

// podMatch classifies whether a rule or expression matches pod traffic.
type meeting int

const (
	unknown meeting = iota // has a condition that may exclude pod traffic
	never
	some // some pod packets satisfy every condition
)

// ruleAnalyzer interprets the expressions of one rule in order, to decide whether the rule matches pod traffic.
type reader struct {
	prefix   string // name prefix of Kith's interfaces
	networks []netip.Prefix
	six      bool
	loaded   expr.Any
	mask     []byte
	looks    bool // the rule matches on at least one packet field
	named    bool // the rule names a Kith interface or a pod IP
	words    []string
}

// addCondition appends a human-readable condition to the rule's description.
func (r *reader) say(format string, args ...any) {
	r.words = append(r.words, fmt.Sprintf(format, args...))
}

// matchRule returns the weakest result of matchExpr over the rule's expressions.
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
	case *expr.Match: // older iptables versions match ports with xtables modules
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

// matchComparison classifies a comparison against the most recently loaded value.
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
		// Dropping packets that are neither new nor established (invalid, for example) does not affect pod connections.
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

// isPortField reports whether l loads the source or destination port. Other transport fields are ignored: rules on TCP
// flags target malformed packets, which ordinary pods do not send.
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

// matchInterface classifies a comparison of an interface name. The result is matchUnknown for an interface that is not
// Kith's, because it may or may not carry pod traffic.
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

// matchIPHeader classifies a comparison of the IP header's protocol, source or destination. An address matches pod
// traffic if it overlaps a pod CIDR.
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

// dropRuleSearch finds individual rules that drop pod traffic, in the chains that pod packets can reach.
type search struct {
	*Keeper
	networks []netip.Prefix
	left     int // number of chains that may still be visited
	seen     map[string]bool
	found    []string
}

const (
	mostChains = 100
	mostFound  = 10
)

// seesPodTraffic reports whether c is a firewall's base chain that forwarded pod packets traverse.
func forwards(c *nftables.Chain) bool {
	hooks := []nftables.ChainHook{*nftables.ChainHookPrerouting, *nftables.ChainHookForward, *nftables.ChainHookPostrouting}
	families := []nftables.TableFamily{nftables.TableFamilyINet, nftables.TableFamilyIPv4, nftables.TableFamilyIPv6}
	return c.Hooknum != nil && slices.Contains(hooks, *c.Hooknum) && slices.Contains(families, c.Table.Family) &&
		c.Type == nftables.ChainTypeFilter && !slices.Contains(busy(), c.Table.Name)
}

// findDropRules describes the rules reachable from base chain c that drop part of the pod traffic.
func (k *Keeper) single(c *nftables.Chain) ([]string, error) {
	k.mu.Lock()
	s := search{Keeper: k, networks: k.networks, left: mostChains, seen: map[string]bool{}}
	k.mu.Unlock()
	_, err := s.through(c)
	return s.found, err
}

// walkChain searches c and the chains to which it sends pod packets. It reports whether pod packets may continue in the
// calling chain. A rule that explicitly accepts pod IPs or Kith's interfaces ends the search, because it shows that the
// administrator has allowed for pods.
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
				return false, nil // a catch-all drop, which allowPodTraffic handles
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

// hasDropVerdict reports whether the rule's last expression drops or rejects the packet.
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
