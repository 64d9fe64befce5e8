package compile

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// entryChainPool owns the chains that lie between the verdict maps and the policy chains. An entry chain (tiers_…)
// calls a pod's policy chains in tier order. A timed chain (timed_…) chooses a policy chain by the current time, for
// scheduled policies.
type entryChainPool struct {
	desired *desiredRuleset
	hash    nameHashFunc
	byName  map[string]*sharedChain
}

// sharedChain is a reference-counted entry chain or timed chain, which attachments with the same policies share.
type sharedChain struct {
	rulesText string
	refCount  int
}

func newEntryChainPool(desired *desiredRuleset, hash nameHashFunc) *entryChainPool {
	return &entryChainPool{desired: desired, hash: hash, byName: map[string]*sharedChain{}}
}

// dispatchElements returns the elements that send the traffic of a pod IP to its entry chains.
func (p *entryChainPool) dispatchElements(a *attachmentState, addr netip.Addr) []ruleset.ElementChange {
	return elementsOfSubject(addr, func(d base.Dispatcher) string { return p.acquireEntryChain(a, d) })
}

// elementsOfSubject returns the elements that send each kind of a pod IP's traffic to the chain that entryChain names,
// unless that name is empty.
func elementsOfSubject(addr netip.Addr, entryChain func(base.Dispatcher) string) []ruleset.ElementChange {
	key, family := ruleset.ExactKey(ruleset.AddrPart(addr)), byFamily(addr, 0, 1)
	elements := []ruleset.ElementChange{{Set: byFamily(addr, ruleset.SetSubjects4, ruleset.SetSubjects6), Key: key}}
	for _, d := range base.Dispatchers() {
		if name := entryChain(d); name != "" {
			elements = append(elements,
				ruleset.ElementChange{Set: d.IsolatedSets[family], Key: key},
				ruleset.ElementChange{Set: d.VerdictMaps[family], Key: key, Value: jumpVerdictValue(name)})
		}
	}
	return elements
}

// acquireEntryChain returns the name of an attachment's entry chain for the kind of traffic that d handles, creating
// the chain if necessary. It returns "" if no current or scheduled policy applies. Pods with the same policies share
// the chain.
func (p *entryChainPool) acquireEntryChain(a *attachmentState, d base.Dispatcher) string {
	rules := append([]ruleset.Rule{rule.Jump(d.IdentifyChain)}, p.firstPassRules(a, d)...)
	for _, name := range p.acquireTierTargets(a, a.podChains, d) {
		rules = append(rules, rule.Jump(name))
	}
	if len(rules) == 1 {
		return ""
	}
	// Add the default accept, unless the last tier is always a NetworkPolicy chain, which never returns. Leaving it out
	// in that case fails closed: a packet that returns unexpectedly is dropped.
	if rest := policyChainsFor(d, a.ingress, a.egress)[1]; rest == nil || rest.tier != policy.NetworkPolicy || len(a.switchovers) > 0 {
		rules = append(rules, d.DefaultAccept)
	}
	return p.acquireSharedChain(a, "tiers_", rules)
}

// acquireTierTargets returns the names of the chains that evaluate the tiers of one pass, in order.
func (p *entryChainPool) acquireTierTargets(a *attachmentState, pass podChains, d base.Dispatcher) (names []string) {
	for tier := range 2 {
		pick := func(ingress, egress tierChains) *policyChain { return policyChainsFor(d, ingress, egress)[tier] }
		if name := p.acquireTierTarget(a, pass, pick, d.ChainSuffix); name != "" {
			names = append(names, name)
		}
	}
	return names
}

// acquireTierTarget returns the name of the chain that evaluates one tier for an attachment, or "" if no policy
// applies. Normally that is the policy chain. If scheduled policies will replace the policy chain, it is a timed chain
// that chooses by the current time. pick selects the tier's policy chain, and suffix is appended to that chain's name.
func (p *entryChainPool) acquireTierTarget(a *attachmentState, pass podChains, pick func(ingress, egress tierChains) *policyChain, suffix string) string {
	name := func(ch *policyChain) string {
		if ch == nil {
			return ""
		}
		return ch.name + suffix
	}
	last := name(pick(pass.ingress, pass.egress))
	var rules []ruleset.Rule
	for _, t := range pass.switchovers {
		next := name(pick(t.ingress, t.egress))
		if next == last {
			continue
		}
		before := ruleset.TimeBefore{Second: t.at.Unix()}
		if last == "" {
			rules = append(rules, rule.New(before, ruleset.Verdict{Kind: ruleset.Return}))
		} else {
			rules = append(rules, rule.Goto(last, before))
		}
		last = next
	}
	if len(rules) == 0 {
		return last
	}
	if last != "" {
		rules = append(rules, rule.Goto(last))
	}
	return p.acquireSharedChain(a, "timed_", rules)
}

// acquireSharedChain takes a reference to the chain with the given rules for an attachment, creating it if necessary.
// It returns the name: prefix followed by a hash of the rules. A hash collision with a different chain is resolved by
// hashing again with a counter.
func (p *entryChainPool) acquireSharedChain(a *attachmentState, prefix string, rules []ruleset.Rule) string {
	var b strings.Builder
	for _, r := range rules {
		fmt.Fprintln(&b, r)
	}
	for n := 0; ; n++ {
		name := prefix + p.hash(fmt.Sprintf("%d\n%s", n, b.String()))
		known := p.byName[name]
		if known != nil && known.rulesText != b.String() {
			continue
		}
		if known == nil {
			known = &sharedChain{rulesText: b.String()}
			p.byName[name] = known
			p.desired.putChain(rule.RegularChain(name, rules))
		}
		known.refCount++
		a.sharedChainNames = append(a.sharedChainNames, name)
		return name
	}
}

// releaseSharedChains drops an attachment's references to its entry chains and timed chains, and deletes the chains
// that become unused.
func (p *entryChainPool) releaseSharedChains(a *attachmentState) {
	for _, name := range a.sharedChainNames {
		if p.byName[name].refCount--; p.byName[name].refCount == 0 {
			delete(p.byName, name)
			p.desired.deleteChain(name)
		}
	}
	a.sharedChainNames = nil
}

// policyChainsFor returns the policy chains that apply to the kind of traffic that d handles, in order of evaluation.
// Either may be nil.
func policyChainsFor(d base.Dispatcher, ingress, egress tierChains) [2]*policyChain {
	chains := egress
	if d.Direction == policy.Ingress {
		chains = ingress
	}
	return [2]*policyChain{chains.admin, chains.networkOrBaseline}
}

func jumpVerdictValue(chain string) ruleset.Value {
	return ruleset.Value{Verdict: ruleset.Verdict{Kind: ruleset.Jump, Chain: chain}}
}
