package compile

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// AnswerElement returns the set element that allows a pod to reach an IP to which the domain resolved. Both IPs must be
// of the same family.
func AnswerElement(d policy.Domain, pod, address netip.Addr) ruleset.ElementChange {
	return ruleset.ElementChange{Set: ruleset.DomainSet(byFamily(address, ruleset.SetDNS4, ruleset.SetDNS6), d), Key: ruleset.ExactKey(ruleset.AddrPart(pod), ruleset.AddrPart(address))}
}

// Lessons converts DNS answers that local pods received into the set elements that let those pods reach the resolved
// IPs under their FQDN rules.
func (c *Compiler) Lessons(answers []policy.Answer) []ruleset.ElementChange {
	var out []ruleset.ElementChange
	listeners := c.Listeners()
	for _, a := range c.attachments.byInterface {
		for _, answer := range answers {
			if answer.Pod == a.Pod && len(a.Addresses) > 0 {
				out = append(out, listeners[a.Addresses[0]].Lessons(answer.Name, answer.Address)...)
			}
		}
	}
	return out
}

// Listener is a local pod with FQDN rules, whose DNS responses must be inspected.
type Listener struct {
	Interface string // host veth; distinguishes the pod from a later one with the same IP
	Addresses []netip.Addr
	Domains   []policy.Domain // the domains in the pod's FQDN rules, sorted
}

// Lessons returns the set elements to add when the pod resolves name to address: one for each matching domain and each
// pod IP of the same family.
func (l Listener) Lessons(name policy.Domain, address netip.Addr) []ruleset.ElementChange {
	var out []ruleset.ElementChange
	for _, d := range l.Domains {
		for _, own := range l.Addresses {
			if d.Matches(name) && own.Is4() == address.Is4() {
				out = append(out, AnswerElement(d, own, address))
			}
		}
	}
	return out
}

// Listeners returns the local pods that have FQDN rules as of the last Commit, keyed by each of their IPs.
func (c *Compiler) Listeners() map[netip.Addr]Listener {
	out := map[netip.Addr]Listener{}
	if len(c.sets.domainRefs) == 0 {
		return out
	}
	for _, a := range c.attachments.byInterface {
		l := Listener{Interface: a.Interface, Addresses: a.Addresses, Domains: a.domains()}
		if len(l.Domains) == 0 {
			continue
		}
		for _, address := range a.Addresses {
			if c.attachments.ownsAddress(a, address) {
				out[address] = l
			}
		}
	}
	return out
}

// domains returns the domains in a pod's egress policies. It includes policies that are scheduled to start later,
// because the pod may resolve a name now and still use the cached answer after such a policy has started.
func (a *attachmentState) domains() []policy.Domain {
	all := append(a.egress.admin.domains(), a.egress.networkOrBaseline.domains()...)
	for _, s := range a.switchovers {
		all = append(append(all, s.egress.admin.domains()...), s.egress.networkOrBaseline.domains()...)
	}
	return slices.Compact(slices.Sorted(slices.Values(all)))
}

// domains returns the domains in the chain's rules. ch may be nil.
func (ch *policyChain) domains() (out []policy.Domain) {
	if ch == nil {
		return nil
	}
	for _, x := range ch.groups {
		out = slices.AppendSeq(out, maps.Keys(x.domains()))
	}
	return out
}

// domainRule is an FQDN rule: it matches connections to the IPs that DNS returned for any of its domains.
type domainRule struct {
	domains      []policy.Domain
	portListName string // name of the port list; empty for all ports
	externalOnly bool   // the rule never matches the IP of a pod or a node
}

// addDomainPeers adds the peers of a rule that are domain names.
func (b *groupBuilder) addDomainPeers(peers []policy.Peer, ports portSpec) {
	r := domainRule{externalOnly: b.chain.tier == policy.NetworkPolicy}
	for _, p := range peers {
		r.domains = append(r.domains, p.Domains...)
	}
	if len(r.domains) == 0 || !ports.all && len(ports.ranges) == 0 {
		return
	}
	if !ports.all {
		r.portListName = b.acquirePortList(ports.ranges)
	}
	b.domainRules = append(b.domainRules, r)
}

// domains returns the set of domains in the group's rules.
func (g *ruleGroup) domains() map[policy.Domain]struct{} {
	out := map[policy.Domain]struct{}{}
	for _, r := range g.domainRules {
		for _, d := range r.domains {
			out[d] = struct{}{}
		}
	}
	return out
}

// rules returns the rules that accept connections to IPs that DNS returned to the pod, and that keep accepting open
// connections after the TTL, as the API requires: "When the TTL for a DNS record expires, the implementor should stop
// allowing new connections to that IP. Existing connection will still be allowed."
//
// Open connections are recorded in a dynamic set. If that set is full, nftables skips the rest of the rule with the
// Update, so recording and accepting are separate rules, and a full set denies nothing before the TTL expires.
// Refreshing an existing element works even in a full set.
func (r domainRule) rules(x *ruleGroup) []ruleset.Rule {
	var rs []ruleset.Rule
	for _, d := range r.domains {
		for _, f := range []struct {
			dnsPrefix, activePrefix string
			clientAndServer         []ruleset.Field
		}{{ruleset.SetDNS4, ruleset.SetActive4, []ruleset.Field{ruleset.OriginalSource, ruleset.ReplySource}}, {ruleset.SetDNS6, ruleset.SetActive6, []ruleset.Field{ruleset.OriginalSource6, ruleset.ReplySource6}}} {
			answered, active := rule.InSet(ruleset.DomainSet(f.dnsPrefix, d), f.clientAndServer...), rule.InSet(ruleset.DomainSet(f.activePrefix, d), f.clientAndServer...)
			refresh := ruleset.Update{Fields: f.clientAndServer, Set: active.Set}
			for _, p := range r.portMatches(f.clientAndServer[0]) {
				p = slices.Concat(p, r.serverRestrictions(f.clientAndServer[1]))
				rs = append(rs,
					x.actionRule(slices.Concat([]ruleset.Expr{ruleset.State{States: ruleset.StateEstablished | ruleset.StateRelated}, active}, p, []ruleset.Expr{refresh})...),
					rule.New(slices.Concat([]ruleset.Expr{answered}, p, []ruleset.Expr{refresh})...),
					x.actionRule(slices.Concat([]ruleset.Expr{answered}, p)...))
			}
		}
	}
	return rs
}

// serverRestrictions returns the conditions that the server's IP, in the given field, must meet besides being resolved.
func (r domainRule) serverRestrictions(server ruleset.Field) []ruleset.Expr {
	switch {
	case !r.externalOnly:
		return nil
	case server == ruleset.ReplySource:
		return []ruleset.Expr{rule.NotInSet(server, ruleset.SetCluster4), rule.NotInSet(server, ruleset.SetNodes4)}
	}
	return []ruleset.Expr{rule.NotInSet(server, ruleset.SetCluster6), rule.NotInSet(server, ruleset.SetNodes6)}
}

// portMatches returns one list of match expressions for each packetKind of f's IP family. A packet is on one of the
// rule's ports if it satisfies any of the lists.
func (r domainRule) portMatches(f ruleset.Field) [][]ruleset.Expr {
	if r.portListName == "" {
		return [][]ruleset.Expr{nil}
	}
	var out [][]ruleset.Expr
	for _, v := range packetKinds() {
		if v.canHaveField(f) {
			out = append(out, v.matchPorts(r.portListName))
		}
	}
	return out
}

// acquireDomainSets takes a reference to the dynamic sets of each domain in the group, and creates them on first use.
func (f *setFiller) acquireDomainSets(x *ruleGroup) {
	for d := range x.domains() {
		if f.domainRefs[d]++; f.domainRefs[d] > 1 {
			continue
		}
		for _, name := range ruleset.DomainSets(d) {
			f.desired.putSet(ruleset.SpecOf(name))
		}
	}
}

// releaseDomainSets reverts acquireDomainSets, and deletes the sets of domains that no group uses any more.
func (f *setFiller) releaseDomainSets(x *ruleGroup) {
	for d := range x.domains() {
		if f.domainRefs[d]--; f.domainRefs[d] > 0 {
			continue
		}
		delete(f.domainRefs, d)
		for _, name := range ruleset.DomainSets(d) {
			f.desired.deleteSet(name)
		}
	}
}
