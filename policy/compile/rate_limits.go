package compile

import (
	"encoding/hex"
	"maps"
	"net/netip"

	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// Name prefixes of the chains that hold one rate limit each. IPs that share a chain share its token bucket.
const (
	limitPodPrefix    = "limit_"         // default limit of a local pod; followed by its interface name
	limitClientPrefix = "limit_opens_"   // limit of one client; followed by its IP in hex
	limitServerPrefix = "limit_answers_" // limit of one server; followed by its IP in hex
)

// rateLimits holds the configured connection rate limits, and the rules currently installed for them.
type rateLimits struct {
	perPod     uint32 // new connections per second for each local pod; 0 means unlimited
	perAddress map[Limit]struct{}
	installed  limitRules
}

// limitRules holds the rate of each limiting chain, and the verdict map elements that jump to those chains.
type limitRules struct {
	rateByChain map[string]uint32
	elements    map[string]map[ruleset.Key]ruleset.Value
}

// SetRate limits the new connections per second of each local pod. Zero means unlimited.
func (c *Compiler) SetRate(perPod uint32) {
	c.dirty.limits = c.dirty.limits || c.limits.perPod != perPod
	c.limits.perPod = perPod
}

// SetLimits replaces all rate limits for individual IPs.
func (c *Compiler) SetLimits(all []Limit) {
	perAddress := make(map[Limit]struct{}, len(all))
	for _, l := range all {
		perAddress[l] = struct{}{}
	}
	c.dirty.limits = c.dirty.limits || !maps.Equal(perAddress, c.limits.perAddress)
	c.limits.perAddress = perAddress
}

// recomputeLimits updates the ruleset's rate-limiting chains and map elements.
func (c *Compiler) recomputeLimits() {
	pods := c.limits.perPod > 0 && len(c.dirty.attachments)+len(c.dirty.deletedAttachments) > 0
	if !pods && !c.dirty.limits {
		return
	}
	want := c.desiredLimitRules()
	for name, rate := range want.rateByChain {
		if c.limits.installed.rateByChain[name] != rate {
			c.desired.putChain(rule.RegularChain(name, []ruleset.Rule{rule.Drop(string(Limited), ruleset.Beyond{PerSecond: rate, Burst: rate})}))
		}
	}
	for _, set := range []string{ruleset.MapOpens4, ruleset.MapOpens6, ruleset.MapAnswers4, ruleset.MapAnswers6} {
		for k := range c.limits.installed.elements[set] {
			if _, still := want.elements[set][k]; !still {
				c.desired.deleteElement(set, k)
			}
		}
		for k, v := range want.elements[set] {
			c.desired.putElement(set, k, v)
		}
	}
	for name := range c.limits.installed.rateByChain {
		if _, still := want.rateByChain[name]; !still {
			c.desired.deleteChain(name)
		}
	}
	c.limits.installed = want
}

// desiredLimitRules returns the rules for the default limit of each local pod, overridden by the limits for individual
// IPs.
func (c *Compiler) desiredLimitRules() limitRules {
	out := limitRules{map[string]uint32{}, map[string]map[ruleset.Key]ruleset.Value{}}
	if c.limits.perPod > 0 {
		for _, a := range c.attachments {
			for _, addr := range a.Addresses {
				if c.addressClaims[addr][0] == a.Interface {
					out.put(byFamily(addr, ruleset.MapOpens4, ruleset.MapOpens6), addr, limitPodPrefix+a.Interface, c.limits.perPod)
				}
			}
		}
	}
	for l := range c.limits.perAddress {
		name := hex.EncodeToString(l.Address.AsSlice())
		if l.Side == Answers {
			out.put(byFamily(l.Address, ruleset.MapAnswers4, ruleset.MapAnswers6), l.Address, limitServerPrefix+name, l.PerSecond)
			continue
		}
		rate := l.PerSecond
		if c.limits.perPod > 0 {
			rate = min(rate, c.limits.perPod)
		}
		out.put(byFamily(l.Address, ruleset.MapOpens4, ruleset.MapOpens6), l.Address, limitClientPrefix+name, rate)
	}
	return out
}

func (r limitRules) put(set string, addr netip.Addr, chain string, rate uint32) {
	if r.elements[set] == nil {
		r.elements[set] = map[ruleset.Key]ruleset.Value{}
	}
	if before, twice := r.rateByChain[chain]; twice {
		rate = min(rate, before)
	}
	r.rateByChain[chain] = rate
	r.elements[set][ruleset.ExactKey(ruleset.AddrPart(addr))] = ruleset.Value{Verdict: ruleset.Verdict{Kind: ruleset.Jump, Chain: chain}}
}
