package firewall

import (
	"fmt"
	"math"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/netwalk"
)

// The comments identify Kith's rules, because iptables-restore may change the encoding of everything else. The comment
// on the FORWARD rules depends on Options.HonorForwardRules, so that a change of that option replaces the rules.
const (
	forwardComment     = netwalk.CommentPrefix + "pods, whose policies are in table inet kith"
	lastForwardComment = netwalk.CommentPrefix + "pods that no earlier rule drops"
	portCommentFormat  = netwalk.CommentPrefix + "UDP port %d inside the tunnel"
)

// acceptRules is what Kith adds to one iptables chain that drops by default.
type acceptRules struct {
	rules    []*nftables.Rule
	comments []string
	// afterDrops puts the rules after every rule that may drop a packet, instead of at the top of the chain.
	afterDrops bool
}

func (a *acceptRules) add(c *nftables.Chain, comment string, conditions ...expr.Any) {
	a.comments = append(a.comments, comment)
	a.rules = append(a.rules, &nftables.Rule{
		Table: c.Table, Chain: c, UserData: userdata.AppendString(nil, userdata.TypeComment, comment),
		Exprs: append(conditions, &expr.Counter{}, &expr.Verdict{Kind: expr.VerdictAccept}),
	})
}

// metaEquals returns a condition on a packet's metadata. An interface name without a final NUL matches as a prefix.
func metaEquals(key expr.MetaKey, value []byte) []expr.Any {
	return []expr.Any{&expr.Meta{Key: key, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: value}}
}

// acceptRulesFor returns Kith's rules for a built-in chain of iptables.
func (r *Reconciler) acceptRulesFor(c *nftables.Chain) acceptRules {
	in, out := metaEquals(expr.MetaKeyIIFNAME, []byte(r.ifacePrefix)), metaEquals(expr.MetaKeyOIFNAME, []byte(r.ifacePrefix))
	if c.Name == "FORWARD" {
		a, comment := acceptRules{afterDrops: r.Options.HonorForwardRules}, forwardComment
		if a.afterDrops {
			comment = lastForwardComment
		}
		a.add(c, comment, in...)
		a.add(c, comment, out...)
		return a
	}
	a, device := acceptRules{afterDrops: true}, in
	if c.Name == "OUTPUT" {
		device = out
	}
	for _, port := range r.Options.TunnelPorts {
		// The port is an xtables match, because older versions of iptables cannot list a native comparison of ports.
		match := &expr.Match{Name: "udp", Info: &xt.Udp{SrcPorts: [2]uint16{0, math.MaxUint16}, DstPorts: [2]uint16{port, port}}}
		a.add(c, fmt.Sprintf(portCommentFormat, port), slices.Concat(device, metaEquals(expr.MetaKeyL4PROTO, []byte{unix.IPPROTO_UDP}), []expr.Any{match})...)
	}
	return a
}

func kithComments(rules []netwalk.Rule) (comments []string) {
	for _, rule := range rules {
		if rule.IsFromKith() {
			comments = append(comments, rule.Comment())
		}
	}
	return comments
}

// acceptsBothDirections reports whether rules accept all packets from and to Kith's interfaces.
func (r *Reconciler) acceptsBothDirections(rules []netwalk.Rule) bool {
	accepts := func(key uint32) bool {
		return slices.ContainsFunc(rules, func(rule netwalk.Rule) bool { return rule.AcceptsInterfaces(key, r.ifacePrefix) })
	}
	return accepts(unix.NFT_META_IIFNAME) && accepts(unix.NFT_META_OIFNAME)
}

// placeAcceptRules adds Kith's rules to a built-in chain of iptables if the chain drops by default. It replaces rules
// that are outdated or misplaced. The rules stay if the chain stops dropping, because ufw does so during each reload.
func (r *Reconciler) placeAcceptRules(f *netwalk.Firewalls, c *nftables.Chain) error {
	rules, end, dropsByDefault := f.FilterChain(c.Name)
	present := len(kithComments(rules))
	needed := dropsByDefault && !r.acceptsBothDirections(rules[:end])
	if present == 0 && !needed {
		return nil
	}
	want := r.acceptRulesFor(c)
	first := 0 // Kith's rules belong in rules[first:end]
	for i, rule := range rules[:end] {
		if want.afterDrops && f.MayDrop(rule) {
			first = i + 1
		}
	}
	inPlace := present == len(want.rules) && slices.Equal(kithComments(rules[first:end]), want.comments)
	if inPlace || f.Err() != nil { // the caller reports the error
		return nil
	}
	defer f.Refresh(c.Name)
	for _, rule := range slices.Backward(want.rules) {
		if first == 0 {
			r.conn.InsertRule(rule)
		} else {
			rule.Position = rules[first-1].Handle
			r.conn.AddRule(rule)
		}
	}
	for _, rule := range rules {
		if rule.IsFromKith() {
			_ = r.conn.DelRule(&nftables.Rule{Table: c.Table, Chain: c, Handle: rule.Handle}) // fails only for a rule without a handle
		}
	}
	if err := r.conn.Flush(); err != nil {
		return fmt.Errorf("add Kith's accept rules to %s: %w", c.Name, err)
	}
	return nil
}
