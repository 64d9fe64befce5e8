package nfnetlink

import (
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Rule is an nftables rule with all its expressions. It exists because google/nftables v0.3.0 silently omits unknown
// expressions when it reads a rule (exprsFromBytes in expr/expr.go), which changes the rule's meaning.
type Rule struct {
	Chain       string
	Handle      uint64
	Expressions []Expression
	UserData    []byte
}

// Expression is an undecoded nftables expression: its name, such as "cmp", and its operands.
type Expression struct {
	Name string
	Attributes
}

// ParseRule decodes the attributes of an NFT_MSG_NEWRULE message.
func ParseRule(a Attributes) Rule {
	r := Rule{Chain: a.Text(unix.NFTA_RULE_CHAIN), Handle: a.Uint64(unix.NFTA_RULE_HANDLE), UserData: a.Bytes(unix.NFTA_RULE_USERDATA)}
	for item := range a.Nested(unix.NFTA_RULE_EXPRESSIONS).All() {
		r.Expressions = append(r.Expressions, ParseExpression(item.Value))
	}
	return r
}

// ParseExpression decodes one item of a rule's list of expressions.
func ParseExpression(a Attributes) Expression {
	return Expression{a.Text(unix.NFTA_EXPR_NAME), a.Nested(unix.NFTA_EXPR_DATA)}
}

// ReadRules returns the rules of a chain in order. conn must be a NETLINK_NETFILTER socket.
func ReadRules(conn *netlink.Conn, family uint8, table, chain string) ([]Rule, error) {
	messages, err := NftablesRequest(conn, unix.NFT_MSG_GETRULE, netlink.Dump, family, func(e *netlink.AttributeEncoder) {
		e.String(unix.NFTA_RULE_TABLE, table)
		e.String(unix.NFTA_RULE_CHAIN, chain)
	})
	if err != nil {
		return nil, err
	}
	rules := make([]Rule, len(messages))
	for i, m := range messages {
		rules[i] = ParseRule(m.Attributes)
	}
	return rules, nil
}
