package nft

import (
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/policy/ruleset"
)

// maxCommentLen is the longest rule comment, in bytes, that the nft tool accepts.
const maxCommentLen = 127

var hookNames = [...]string{
	unix.NF_INET_PRE_ROUTING: "prerouting", unix.NF_INET_LOCAL_IN: "input", unix.NF_INET_FORWARD: "forward",
	unix.NF_INET_LOCAL_OUT: "output", unix.NF_INET_POST_ROUTING: "postrouting",
}

// encodeChain converts a chain to its google/nftables representation.
func encodeChain(table *nftables.Table, c ruleset.ChainSpec) (*nftables.Chain, error) {
	chain := &nftables.Chain{Table: table, Name: c.Name}
	if c.Hook == nil {
		return chain, nil
	}
	number := slices.Index(hookNames[:], c.Hook.Name)
	if number < 0 {
		return nil, fmt.Errorf("create chain %s: there is no hook %q", c.Name, c.Hook.Name)
	}
	policy := nftables.ChainPolicyAccept
	chain.Type, chain.Policy = nftables.ChainType(c.Hook.Type), &policy
	chain.Hooknum = nftables.ChainHookRef(nftables.ChainHook(number))
	chain.Priority = nftables.ChainPriorityRef(nftables.ChainPriority(c.Hook.Priority))
	return chain, nil
}

// encodeRule converts a rule to its google/nftables representation.
func encodeRule(chain *nftables.Chain, rule ruleset.Rule, specs map[string]ruleset.SetSpec) (*nftables.Rule, error) {
	exprs, err := encodeExprs(rule, specs)
	if err != nil {
		return nil, fmt.Errorf("add rule to chain %s: %w", chain.Name, err)
	}
	if len(rule.Comment) > maxCommentLen {
		return nil, fmt.Errorf("add rule to chain %s: the comment has %d bytes; %d are allowed", chain.Name, len(rule.Comment), maxCommentLen)
	}
	out := &nftables.Rule{Table: chain.Table, Chain: chain, Exprs: withPlaceholders(exprs)}
	if rule.Comment != "" {
		out.UserData = userdata.AppendString(nil, userdata.TypeComment, rule.Comment)
	}
	return out, nil
}

// parseChain parses the attributes of a chain message. Package ruleset cannot express a drop policy or an unknown hook,
// so such a chain gets a Hook value that the compiler never produces, which makes the next diff replace or delete the
// chain.
func parseChain(a nfnetlink.Attributes) (table string, c ruleset.ChainSpec) {
	c.Name = a.Text(unix.NFTA_CHAIN_NAME)
	if hook := a.Nested(unix.NFTA_CHAIN_HOOK); hook != nil {
		c.Hook = &ruleset.Hook{Type: a.Text(unix.NFTA_CHAIN_TYPE), Name: "unknown", Priority: int32(hook.Uint32(unix.NFTA_HOOK_PRIORITY))}
		if n := hook.Uint32(unix.NFTA_HOOK_HOOKNUM); hook.Has(unix.NFTA_HOOK_HOOKNUM) && n < uint32(len(hookNames)) {
			c.Hook.Name = hookNames[n]
		}
		if a.Has(unix.NFTA_CHAIN_POLICY) && a.Uint32(unix.NFTA_CHAIN_POLICY) != uint32(nftables.ChainPolicyAccept) {
			c.Hook.Type += " that drops"
		}
	}
	return a.Text(unix.NFTA_CHAIN_TABLE), c
}

// parseRule parses the attributes of a rule message, and returns the rule and the name of its chain.
func parseRule(a nfnetlink.Attributes, specs map[string]ruleset.SetSpec) (chain string, rule ruleset.Rule) {
	r := nfnetlink.ParseRule(a)
	return r.Chain, decodeRule(parseExprs(r.Expressions), parseComment(r.UserData), specs)
}
