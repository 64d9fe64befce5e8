package compile

import (
	"encoding/hex"
	"maps"
	"net/netip"

	"github.com/kithnet/kith/policy/ruleset"
)

// chainMakers applies connection rate limits. Only the packet that creates a conntrack entry reaches it.
const makers = "makers"

// Name prefixes of the chains that hold one rate limit each. IPs that share a chain share its token bucket.
const (
	limitPod     = "limit_"         // default limit of a local pod; followed by its interface name
	limitOpens   = "limit_opens_"   // limit of one client; followed by its IP in hex
	limitAnswers = "limit_answers_" // limit of one server; followed by its IP in hex
)

// rateLimits holds the configured connection rate limits, and the rules currently installed for them.
type limits struct {
	perPod uint32 // new connections per second for each local pod; 0 means unlimited
	some   map[Limit]struct{}
	made   limitRules
}

// limitRules holds the rate of each limiting chain, and the verdict map elements that jump to those chains.
type limitRules struct {
	chains   map[string]uint32
	elements map[string]map[ruleset.Key]ruleset.Value
}

// rateLimitChains returns the chain that sends new connections to their rate limit before policies evaluate them. The
// server's limit applies only if the client is not a pod, because a pod's connections count against its own limit.
func limitChains() []ruleset.Chain {
	unless := func(es ...ruleset.Expr) ruleset.Rule {
		return ruleset.Rule{Exprs: append(es, ruleset.Verdict{Kind: ruleset.Return})}
	}
	return []ruleset.Chain{regular(makers, []ruleset.Rule{
		decide(ruleset.IPSource, ruleset.MapOpens4), decide(ruleset.IP6Source, ruleset.MapOpens6),
		unless(isIn(ruleset.SetCluster4, ruleset.IPSource), notIn(ruleset.IPSource, ruleset.SetMeshes4)),
		unless(isIn(ruleset.SetCluster6, ruleset.IP6Source), notIn(ruleset.IP6Source, ruleset.SetMeshes6)),
		decide(ruleset.IPDestination, ruleset.MapAnswers4), decide(ruleset.IP6Destination, ruleset.MapAnswers6),
	})}
}

// SetRate limits the new connections per second of each local pod. Zero means unlimited.
func (c *Compiler) SetRate(perPod uint32) {
	c.dirty.limits = c.dirty.limits || c.limits.perPod != perPod
	c.limits.perPod = perPod
}

// SetLimits replaces all rate limits for individual IPs.
func (c *Compiler) SetLimits(all []Limit) {
	some := make(map[Limit]struct{}, len(all))
	for _, l := range all {
		some[l] = struct{}{}
	}
	c.dirty.limits = c.dirty.limits || !maps.Equal(some, c.limits.some)
	c.limits.some = some
}

// recomputeLimits updates the ruleset's rate-limiting chains and map elements.
func (c *Compiler) recomputeLimits() {
	pods := c.limits.perPod > 0 && len(c.dirty.attachments)+len(c.dirty.departed) > 0
	if !pods && !c.dirty.limits {
		return
	}
	want := c.wantedLimits()
	for name, rate := range want.chains {
		if c.limits.made.chains[name] != rate {
			c.want.putChain(regular(name, []ruleset.Rule{drop(ruleset.Beyond{PerSecond: rate, Burst: rate})}))
		}
	}
	for _, set := range []string{ruleset.MapOpens4, ruleset.MapOpens6, ruleset.MapAnswers4, ruleset.MapAnswers6} {
		for k := range c.limits.made.elements[set] {
			if _, still := want.elements[set][k]; !still {
				c.want.delete(set, k)
			}
		}
		for k, v := range want.elements[set] {
			c.want.put(set, k, v)
		}
	}
	for name := range c.limits.made.chains {
		if _, still := want.chains[name]; !still {
			c.want.deleteChain(name)
		}
	}
	c.limits.made = want
}

// desiredLimitRules returns the rules for the default limit of each local pod, overridden by the limits for individual
// IPs.
func (c *Compiler) wantedLimits() limitRules {
	out := limitRules{map[string]uint32{}, map[string]map[ruleset.Key]ruleset.Value{}}
	if c.limits.perPod > 0 {
		for _, a := range c.attachments {
			for _, addr := range a.Addresses {
				if c.claims[addr][0] == a.Interface {
					out.put(byFamily(addr, ruleset.MapOpens4, ruleset.MapOpens6), addr, limitPod+a.Interface, c.limits.perPod)
				}
			}
		}
	}
	for l := range c.limits.some {
		name := hex.EncodeToString(l.Address.AsSlice())
		if l.Side == Answers {
			out.put(byFamily(l.Address, ruleset.MapAnswers4, ruleset.MapAnswers6), l.Address, limitAnswers+name, l.PerSecond)
			continue
		}
		rate := l.PerSecond
		if c.limits.perPod > 0 {
			rate = min(rate, c.limits.perPod)
		}
		out.put(byFamily(l.Address, ruleset.MapOpens4, ruleset.MapOpens6), l.Address, limitOpens+name, rate)
	}
	return out
}

func (r limitRules) put(set string, addr netip.Addr, chain string, rate uint32) {
	if r.elements[set] == nil {
		r.elements[set] = map[ruleset.Key]ruleset.Value{}
	}
	if before, twice := r.chains[chain]; twice {
		rate = min(rate, before)
	}
	r.chains[chain] = rate
	r.elements[set][ruleset.ExactKey(ruleset.AddrPart(addr))] = ruleset.Value{Verdict: ruleset.Verdict{Kind: ruleset.Jump, Chain: chain}}
}
