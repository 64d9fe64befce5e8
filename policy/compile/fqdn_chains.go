package compile

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// A packet reaches the sets of an FQDN rule in two steps:
//
//	policy chain → domainports_…, unless the rule has all ports → domains_…
//
// Both chains are named by a hash of their contents, and shared by all policy chains with that rule. The number of
// nftables rules therefore follows the number of names in the policies, and is not multiplied by the number of pods.
const (
	domainChainPrefix     = "domains_"
	domainPortChainPrefix = "domainports_"
)

// maxDomainsPerChain limits the size of a chain, which must fit in one netlink batch. A batch has as little as 200 KiB
// in a user namespace.
const maxDomainsPerChain = 32

// domainRule is an FQDN rule, or a part of one with at most maxDomainsPerChain domains. It accepts connections to the
// IPs that DNS returned for any of its domains.
type domainRule struct {
	namespace    string // empty for a ClusterNetworkPolicy
	domains      []policy.Domain
	acceptChain  string
	portListName string // name of the port list; empty for all ports
	domainChain  string // name of the chain that matches the domains
	firstChain   string // name of the chain that the policy chain calls; equals domainChain for all ports
}

// addDomainPeers adds the peers of a rule that are domain names.
func (b *groupBuilder) addDomainPeers(peers []policy.Peer, ports portSpec) {
	var domains []policy.Domain
	for _, p := range peers {
		domains = append(domains, p.Domains...)
	}
	if len(domains) == 0 || b.action != policy.Accept || !ports.all && len(ports.ranges) == 0 {
		return
	}
	r := domainRule{namespace: b.chain.policies[0].Namespace, acceptChain: b.acceptChain}
	if !ports.all {
		r.portListName = b.acquirePortList(ports.ranges)
	}
	for r.domains = range slices.Chunk(sortedDistinct(domains), maxDomainsPerChain) {
		r.domainChain = domainChainPrefix + hash128(fmt.Sprintf("%q %q %q", r.namespace, r.acceptChain, r.domains))
		r.firstChain = r.domainChain
		if !ports.all {
			r.firstChain = domainPortChainPrefix + hash128(r.domainChain+" "+r.portListName)
		}
		b.domainRules = append(b.domainRules, r)
	}
}

// domainChainRules returns the rules that accept connections to IPs that DNS returned to the pod, and that keep
// accepting open connections after the TTL, as the API requires: "When the TTL for a DNS record expires, the
// implementor should stop allowing new connections to that IP. Existing connection will still be allowed."
//
// Open connections are recorded in a dynamic set. If that set is full, nftables skips the rest of the rule with the
// Update, so recording and accepting are separate rules, and a full set denies nothing before the TTL expires.
// Refreshing an existing element works even in a full set.
//
// A connection is open once its first packet has passed. One-way UDP, such as syslog, never leaves the state new.
func (r domainRule) domainChainRules() []ruleset.Rule {
	var rs, forOpen []ruleset.Rule
	if r.namespace != "" { // a NetworkPolicy's domains never match the IP of a pod or a node
		rs = append(rs,
			rule.Return(rule.InSet(ruleset.SetCluster4, ruleset.ReplySource)), rule.Return(rule.InSet(ruleset.SetNodes4, ruleset.ReplySource)),
			rule.Return(rule.InSet(ruleset.SetCluster6, ruleset.ReplySource6)), rule.Return(rule.InSet(ruleset.SetNodes6, ruleset.ReplySource6)))
	}
	for _, name := range r.domains {
		d := scopedDomain{r.namespace, name}
		for _, f := range []struct {
			dnsPrefix, activePrefix string
			clientAndServer         []ruleset.Field
		}{
			{ruleset.SetDNS4, ruleset.SetActive4, []ruleset.Field{ruleset.OriginalSource, ruleset.ReplySource}},
			{ruleset.SetDNS6, ruleset.SetActive6, []ruleset.Field{ruleset.OriginalSource6, ruleset.ReplySource6}},
		} {
			answered, active := rule.InSet(d.setName(f.dnsPrefix), f.clientAndServer...), rule.InSet(d.setName(f.activePrefix), f.clientAndServer...)
			refresh := ruleset.Update{Fields: f.clientAndServer, Set: active.Set}
			rs = append(rs, rule.New(answered, refresh), rule.Goto(r.acceptChain, answered))
			forOpen = append(forOpen, rule.Goto(r.acceptChain, ruleset.State{States: ruleset.StateNew | ruleset.StateEstablished | ruleset.StateRelated}, active, refresh))
		}
	}
	return slices.Concat(rs, []ruleset.Rule{rule.Return(ruleset.State{States: ruleset.StateNew}, ruleset.Unconfirmed{})}, forOpen)
}

// portChainRules returns the rules that send packets on one of the rule's ports to its domain chain.
func (r domainRule) portChainRules() []ruleset.Rule {
	var rs []ruleset.Rule
	for _, v := range packetKinds() {
		rs = append(rs, rule.Goto(r.domainChain, v.matchPorts(r.portListName)...))
	}
	return rs
}

// domainChainPool owns the reference-counted chains and dynamic sets of FQDN rules.
type domainChainPool struct {
	desired    *desiredRuleset
	chainRefs  map[string]int       // number of domainRules that use each chain
	domainRefs map[scopedDomain]int // number of domainRules that name each domain
}

func newDomainChainPool(desired *desiredRuleset) *domainChainPool {
	return &domainChainPool{desired: desired, chainRefs: map[string]int{}, domainRefs: map[scopedDomain]int{}}
}

// acquire takes a reference to the chains and sets of each FQDN rule in the group, and creates them on first use.
func (p *domainChainPool) acquire(x *ruleGroup) {
	for _, r := range x.domainRules {
		for _, name := range r.domains {
			d := scopedDomain{r.namespace, name}
			if p.domainRefs[d]++; p.domainRefs[d] == 1 {
				for _, set := range d.setNames() {
					p.desired.putSet(ruleset.SpecOf(set))
				}
			}
		}
		p.acquireChain(r, r.domainChain, r.domainChainRules)
		if r.portListName != "" {
			p.acquireChain(r, r.firstChain, r.portChainRules)
		}
	}
}

func (p *domainChainPool) acquireChain(r domainRule, name string, rules func() []ruleset.Rule) {
	if p.chainRefs[name]++; p.chainRefs[name] > 1 {
		return
	}
	chain := rule.RegularChain(name, rules())
	p.desired.putChain(chain)
	p.desired.putChain(untrackedVariant(chain))
}

// release reverts acquire, and deletes the chains and sets that no group uses any more.
func (p *domainChainPool) release(x *ruleGroup) {
	for _, r := range x.domainRules {
		for _, name := range r.domains {
			d := scopedDomain{r.namespace, name}
			if p.domainRefs[d]--; p.domainRefs[d] == 0 {
				delete(p.domainRefs, d)
				for _, set := range d.setNames() {
					p.desired.deleteSet(set)
				}
			}
		}
		p.releaseChain(r.domainChain)
		if r.portListName != "" {
			p.releaseChain(r.firstChain)
		}
	}
}

func (p *domainChainPool) releaseChain(name string) {
	if p.chainRefs[name]--; p.chainRefs[name] == 0 {
		delete(p.chainRefs, name)
		p.desired.deleteChain(name)
		p.desired.deleteChain(name + base.UntrackedSuffix)
	}
}

// isDomainChain reports whether name is the name of a chain that a domainChainPool owns.
func isDomainChain(name string) bool {
	return strings.HasPrefix(name, domainChainPrefix) || strings.HasPrefix(name, domainPortChainPrefix)
}
