package firewall

import (
	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/nfnetlink"
)

// readRules returns the rules of a chain. An expression that this package does not analyze, or cannot decode, is nil.
// The library's GetRules would omit the expressions that it does not know, so that a rule could seem to match packets
// that it does not.
func (k *Keeper) readRules(c *nftables.Chain) ([]*nftables.Rule, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, &netlink.Config{NetNS: k.namespaceFD})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	family := uint8(c.Table.Family)
	raw, err := nfnetlink.ReadRules(conn, family, c.Table.Name, c.Name)
	if err != nil {
		return nil, err
	}
	rules := make([]*nftables.Rule, len(raw))
	for i, r := range raw {
		rules[i] = &nftables.Rule{Table: c.Table, Chain: c, Handle: r.Handle}
		for _, x := range r.Expressions {
			e := emptyExprFor(x)
			if e != nil && expr.Unmarshal(family, x.Attributes, e) != nil {
				e = nil
			}
			rules[i].Exprs = append(rules[i].Exprs, e)
		}
	}
	return rules, nil
}

// emptyExprFor returns a value of the library's type for x, or nil if this package does not analyze such expressions.
func emptyExprFor(x nfnetlink.Expression) expr.Any {
	switch x.Name {
	case "meta":
		return &expr.Meta{}
	case "payload":
		return &expr.Payload{}
	case "ct":
		return &expr.Ct{}
	case "bitwise":
		return &expr.Bitwise{}
	case "cmp":
		return &expr.Cmp{}
	case "lookup":
		return &expr.Lookup{}
	case "counter", "last": // both only keep statistics
		return &expr.Counter{}
	case "log":
		return &expr.Log{}
	case "limit":
		return &expr.Limit{}
	case "reject":
		return &expr.Reject{}
	case "match":
		return &expr.Match{}
	case "target":
		return &expr.Target{}
	case "immediate":
		if x.Uint32(unix.NFTA_IMMEDIATE_DREG) == unix.NFT_REG_VERDICT {
			return &expr.Verdict{}
		}
	}
	return nil
}
