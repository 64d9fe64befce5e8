package compile

import (
	"encoding/hex"
	"maps"
	"net/netip"

	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// Name prefixes of the chains that hold one rate limit each. IPs that share a chain share its token bucket.
const (
	podLimitChainPrefix    = "limit_"         // default limit of a local pod; followed by its interface name
	clientLimitChainPrefix = "limit_opens_"   // limit of one client; followed by its IP in hex
	serverLimitChainPrefix = "limit_answers_" // limit of one server; followed by its IP in hex
)

// rateLimitWriter holds the configured connection rate limits, and writes their chains and map elements.
type rateLimitWriter struct {
	attachments      *attachmentManager
	desired          *desiredRuleset
	perPodRate       uint32 // new connections per second for each local pod; 0 means unlimited
	perAddressLimits map[RateLimit]struct{}
	installed        limitRules
	dirty            bool // the installed rules may be out of date
}

// limitRules holds the rate of each limiting chain, and the verdict map elements that jump to those chains.
type limitRules struct {
	rateByChain map[string]uint32
	elements    map[string]map[ruleset.Key]ruleset.Value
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

func (w *rateLimitWriter) setPerPod(perPod uint32) {
	w.dirty = w.dirty || w.perPodRate != perPod
	w.perPodRate = perPod
}

func (w *rateLimitWriter) setPerAddress(all []RateLimit) {
	perAddress := make(map[RateLimit]struct{}, len(all))
	for _, l := range all {
		perAddress[l] = struct{}{}
	}
	w.dirty = w.dirty || !maps.Equal(perAddress, w.perAddressLimits)
	w.perAddressLimits = perAddress
}

// markAttachmentsChanged makes the next update rewrite the limits if a default per-pod limit is set, because each
// attachment has its own chain for that limit.
func (w *rateLimitWriter) markAttachmentsChanged() { w.dirty = w.dirty || w.perPodRate > 0 }

// update rewrites the rate-limiting chains and map elements, if they are out of date.
func (w *rateLimitWriter) update() {
	if !w.dirty {
		return
	}
	w.dirty = false
	want := w.desiredLimitRules()
	var lookups []ruleset.Rule
	if w.perPodRate > 0 || len(w.perAddressLimits) > 0 {
		lookups = base.RateLimitRules()
	}
	w.desired.putChain(rule.RegularChain(base.ChainRateLimits, lookups))
	for name, rate := range want.rateByChain {
		if w.installed.rateByChain[name] != rate {
			w.desired.putChain(rule.RegularChain(name, []ruleset.Rule{rule.Drop(string(RateLimited), ruleset.OverRate{PerSecond: rate, Burst: rate})}))
		}
	}
	for _, set := range []string{ruleset.MapClientLimits4, ruleset.MapClientLimits6, ruleset.MapServerLimits4, ruleset.MapServerLimits6} {
		for k := range w.installed.elements[set] {
			if _, still := want.elements[set][k]; !still {
				w.desired.deleteElement(set, k)
			}
		}
		for k, v := range want.elements[set] {
			w.desired.putElement(set, k, v)
		}
	}
	for name := range w.installed.rateByChain {
		if _, still := want.rateByChain[name]; !still {
			w.desired.deleteChain(name)
		}
	}
	w.installed = want
}

// desiredLimitRules returns the rules for the default limit of each local pod, overridden by the limits for individual
// IPs.
func (w *rateLimitWriter) desiredLimitRules() limitRules {
	out := limitRules{map[string]uint32{}, map[string]map[ruleset.Key]ruleset.Value{}}
	if w.perPodRate > 0 {
		for _, a := range w.attachments.byInterface {
			for _, addr := range a.Addresses {
				if w.attachments.ownsAddress(a, addr) {
					out.put(byFamily(addr, ruleset.MapClientLimits4, ruleset.MapClientLimits6), addr, podLimitChainPrefix+a.Interface, w.perPodRate)
				}
			}
		}
	}
	for l := range w.perAddressLimits {
		name := hex.EncodeToString(l.Address.AsSlice())
		if l.Side == ServerSide {
			out.put(byFamily(l.Address, ruleset.MapServerLimits4, ruleset.MapServerLimits6), l.Address, serverLimitChainPrefix+name, l.PerSecond)
			continue
		}
		rate := l.PerSecond
		if w.perPodRate > 0 {
			rate = min(rate, w.perPodRate)
		}
		out.put(byFamily(l.Address, ruleset.MapClientLimits4, ruleset.MapClientLimits6), l.Address, clientLimitChainPrefix+name, rate)
	}
	return out
}
