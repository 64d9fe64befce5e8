package compile

import (
	"slices"

	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/ruleset"
)

// OmitUnsupported removes the rules that use an optional expression which the kernel does not support. The optional
// expressions are ruleset.SetDontFragment, ruleset.ClampMSS and ruleset.SourceToServer, which modify headers but affect
// no verdict, and ruleset.Unroutable, which matches only packets that cannot be delivered. Other expressions in
// unsupported are ignored.
func (c *Compiler) OmitUnsupported(unsupported []ruleset.Expr) {
	c.network.cannotClampMSS = slices.Contains(unsupported, ruleset.Expr(ruleset.ClampMSS{}))
	c.network.cannotSetSource = slices.Contains(unsupported, ruleset.Expr(ruleset.SourceToServer{Field: ruleset.IPSource}))
	c.network.cannotRejectUnroutable = slices.Contains(unsupported, ruleset.Expr(ruleset.Unroutable{}))
	refused := func(e ruleset.Expr) bool {
		switch e.(type) {
		case ruleset.SetDontFragment, ruleset.ClampMSS:
			return slices.Contains(unsupported, e)
		}
		return false
	}
	for _, chain := range base.PolicyPathChains() {
		chain.Rules = slices.DeleteFunc(chain.Rules, func(r ruleset.Rule) bool { return slices.ContainsFunc(r.Exprs, refused) })
		c.desired.putChain(chain)
	}
}
