// Package rule has shorthand constructors for the chains, rules and matches that the compiler emits.
package rule

import "github.com/kithnet/kith/policy/ruleset"

// BaseChain returns a chain that is attached to a netfilter hook.
func BaseChain(name string, hook ruleset.Hook, rules []ruleset.Rule) ruleset.Chain {
	return ruleset.Chain{ChainSpec: ruleset.ChainSpec{Name: name, Hook: &hook}, Rules: rules}
}

// RegularChain returns a chain that is reached only by jump or goto.
func RegularChain(name string, rules []ruleset.Rule) ruleset.Chain {
	return ruleset.Chain{ChainSpec: ruleset.ChainSpec{Name: name}, Rules: rules}
}

// New returns a rule of the given expressions, without adding a verdict.
func New(es ...ruleset.Expr) ruleset.Rule { return ruleset.Rule{Exprs: es} }

// Goto returns a rule that sends matching packets to chain with a goto verdict, so they do not return to this chain.
func Goto(chain string, es ...ruleset.Expr) ruleset.Rule {
	return ruleset.Rule{Exprs: append(es, ruleset.Verdict{Kind: ruleset.Goto, Chain: chain})}
}

// Jump returns a rule that calls chain for matching packets.
func Jump(chain string, es ...ruleset.Expr) ruleset.Rule {
	return ruleset.Rule{Exprs: append(es, ruleset.Verdict{Kind: ruleset.Jump, Chain: chain})}
}

// Accept returns a rule that accepts matching packets.
func Accept(es ...ruleset.Expr) ruleset.Rule {
	return ruleset.Rule{Exprs: append(es, ruleset.Verdict{Kind: ruleset.Accept})}
}

// Return returns a rule that sends matching packets back to the calling chain.
func Return(exprs ...ruleset.Expr) ruleset.Rule {
	return New(append(exprs, ruleset.Verdict{Kind: ruleset.Return})...)
}

// Drop returns a rule that counts and drops matching packets. The counter feeds the drop metrics, and cause becomes
// the rule's comment, for operators who list the table.
func Drop(cause string, es ...ruleset.Expr) ruleset.Rule {
	return ruleset.Rule{Exprs: append(es, ruleset.Counter{}, ruleset.Verdict{Kind: ruleset.Drop}), Comment: cause}
}

// VerdictMap returns a rule that applies the verdict which the map m holds for the field.
func VerdictMap(f ruleset.Field, m string) ruleset.Rule {
	return New(ruleset.VerdictMap{Fields: []ruleset.Field{f}, Map: m})
}

// InInterface matches the input interface. A name that ends in * matches by prefix.
func InInterface(name string) ruleset.Interface {
	return ruleset.Interface{Field: ruleset.InInterface, Op: ruleset.Equal, Name: name}
}

// OutInterface matches the output interface. A name that ends in * matches by prefix.
func OutInterface(name string) ruleset.Interface {
	return ruleset.Interface{Field: ruleset.OutInterface, Op: ruleset.Equal, Name: name}
}

// InSet matches if the concatenation of the fields is in the set.
func InSet(set string, fs ...ruleset.Field) ruleset.Lookup {
	return ruleset.Lookup{Fields: fs, Op: ruleset.Equal, Set: set}
}

// NotInSet matches if the field is not in the set.
func NotInSet(f ruleset.Field, set string) ruleset.Lookup {
	return ruleset.Lookup{Fields: []ruleset.Field{f}, Op: ruleset.NotEqual, Set: set}
}

// Shortcut marks r as a rule that only saves time: the rules after it would have the same effect on every packet that
// it matches.
func Shortcut(r ruleset.Rule) ruleset.Rule {
	r.Comment = ruleset.ShortcutComment
	return r
}
