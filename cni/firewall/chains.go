package firewall

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/nfnetlink"
)

// verdictOf returns a rule's verdict. A reject counts as a drop, and a rule without a verdict continues.
func verdictOf(r *nftables.Rule) expr.Verdict {
	for _, e := range r.Exprs {
		switch e := e.(type) {
		case *expr.Verdict:
			return *e
		case *expr.Reject:
			return expr.Verdict{Kind: expr.VerdictDrop}
		case *expr.Target: // an iptables target, through nft_compat
			if e.Name == "REJECT" {
				return expr.Verdict{Kind: expr.VerdictDrop}
			}
		}
	}
	return expr.Verdict{Kind: expr.VerdictContinue}
}

func isUnconditional(r *nftables.Rule) bool { return !slices.ContainsFunc(r.Exprs, canRestrictRule) }

// isAcceptRule reports whether r accepts all packets of the interfaces whose names start with prefix. key selects the
// input or the output interface.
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
// everything but actions and comments. iptables-restore may encode a rule's comment as a match named "comment".
func canRestrictRule(e expr.Any) bool {
	switch e := e.(type) {
	case *expr.Counter, *expr.Log, *expr.Verdict, *expr.Reject, *expr.Target:
		return false
	case *expr.Match:
		return e.Name != "comment"
	}
	return true
}

// acceptsBothDirections reports whether rules accept all packets from and to the interfaces whose names start with
// prefix.
func acceptsBothDirections(rules []*nftables.Rule, prefix string) bool {
	accepts := func(key expr.MetaKey) bool {
		return slices.ContainsFunc(rules, func(r *nftables.Rule) bool { return isAcceptRule(r, key, prefix) })
	}
	return accepts(expr.MetaKeyIIFNAME) && accepts(expr.MetaKeyOIFNAME)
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
	return []string{"kith", "kith_dns", "kith_dns_restart", "kith_firewall", "kith_offload", "kith_probe", "kube-proxy"}
}
