package firewall

import (
	"bytes"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/nfnetlink"
)

// dropsUnconditionally reports whether a rule drops or rejects packets without matching on any of their fields.
func dropsUnconditionally(r *nftables.Rule) bool {
	for _, e := range r.Exprs {
		switch e := e.(type) {
		case *expr.Verdict:
			return e.Kind == expr.VerdictDrop
		case *expr.Reject:
			return true
		case *expr.Target: // an iptables target, through nft_compat
			return e.Name == "REJECT"
		case *expr.Counter, *expr.Log, *expr.Limit:
		default:
			return false
		}
	}
	return false
}

// findCatchAllDrop returns the index of the chain's first unconditional drop rule. If there is no such rule, it returns
// len(rules), and reports whether the chain's default policy is drop.
func findCatchAllDrop(c *nftables.Chain, rules []*nftables.Rule) (int, bool) {
	if i := slices.IndexFunc(rules, dropsUnconditionally); i >= 0 {
		return i, true
	}
	return len(rules), c.Policy != nil && *c.Policy == nftables.ChainPolicyDrop
}

// acceptRules returns the expressions of the two rules that accept packets from and to interfaces whose names start
// with prefix. iptables prints them as `-i PREFIX+ -j ACCEPT` and `-o PREFIX+ -j ACCEPT`.
func acceptRules(prefix string) [][]expr.Any {
	var out [][]expr.Any
	for _, key := range []expr.MetaKey{expr.MetaKeyIIFNAME, expr.MetaKeyOIFNAME} {
		out = append(out, []expr.Any{
			&expr.Meta{Key: key, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte(prefix)},
			&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictAccept},
		})
	}
	return out
}

// isAcceptRule reports whether r is one of the two rules that acceptRules builds. key selects which: the rule for the
// input or for the output interface name.
func isAcceptRule(r *nftables.Rule, key expr.MetaKey, prefix string) bool {
	if len(r.Exprs) < 3 {
		return false
	}
	load, isLoad := r.Exprs[0].(*expr.Meta)
	compare, isCompare := r.Exprs[1].(*expr.Cmp)
	verdict, isVerdict := r.Exprs[len(r.Exprs)-1].(*expr.Verdict)
	return isLoad && load.Key == key && isCompare && compare.Op == expr.CmpOpEq && string(compare.Data) == prefix &&
		isVerdict && verdict.Kind == expr.VerdictAccept && !slices.ContainsFunc(r.Exprs[2:len(r.Exprs)-1], canRestrictRule)
}

// canRestrictRule reports whether the expression e may narrow the packets that a rule matches, which is true of
// everything but counters and comments. iptables-restore may encode a rule's comment as a match named "comment".
func canRestrictRule(e expr.Any) bool {
	switch e := e.(type) {
	case *expr.Counter:
		return false
	case *expr.Match:
		return e.Name != "comment"
	}
	return true
}

// missingAcceptRules reports which of the two rules built by acceptRules are absent from rules. It identifies each by
// its meta key (input or output interface name).
func missingAcceptRules(rules []*nftables.Rule, prefix string) []expr.MetaKey {
	var out []expr.MetaKey
	for _, key := range []expr.MetaKey{expr.MetaKeyIIFNAME, expr.MetaKeyOIFNAME} {
		if !slices.ContainsFunc(rules, func(r *nftables.Rule) bool { return isAcceptRule(r, key, prefix) }) {
			out = append(out, key)
		}
	}
	return out
}

// mentionsPodCIDR reports whether any rule compares a packet field with the leading bytes of a pod CIDR. Such a rule
// suggests that the firewall's administrator has already configured it for pod traffic.
func mentionsPodCIDR(rules []*nftables.Rule, networks []netip.Prefix) bool {
	for _, r := range rules {
		for _, e := range r.Exprs {
			compare, ok := e.(*expr.Cmp)
			if !ok || len(compare.Data) < 2 {
				continue
			}
			for _, n := range networks {
				if at := n.Masked().Addr().AsSlice(); len(compare.Data)*8 >= min(n.Bits(), 16) && bytes.HasPrefix(at, compare.Data) {
					return true
				}
			}
		}
	}
	return false
}

// isFirewallChange reports whether an nftables notification concerns a table, chain or rule that may belong to a
// firewall. The first attribute of each such message is the table name.
func isFirewallChange(msgType uint16, data []byte) bool {
	switch msgType & 0xff {
	case unix.NFT_MSG_NEWCHAIN, unix.NFT_MSG_DELCHAIN, unix.NFT_MSG_NEWRULE, unix.NFT_MSG_DELRULE, unix.NFT_MSG_DELTABLE:
	default:
		return false
	}
	table := nfnetlink.Attributes(data[min(nfnetlink.HeaderLen, len(data)):]).Text(unix.NFTA_TABLE_NAME)
	return table != "" && !slices.Contains(ignoredTables(), table)
}

// ignoredTables returns the names of tables that change frequently and are not firewalls.
func ignoredTables() []string {
	return []string{"kith", "kith_dns", "kith_firewall", "kith_offload", "kith_probe", "kube-proxy"}
}
