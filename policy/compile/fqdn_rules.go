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

// Lessons returns the set elements to add for DNS answers that local pods with FQDN rules received.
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
	Domains   []policy.Domain // the domains in its rules, sorted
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

// domains returns the domains in a pod's egress policies, including those scheduled for later. A pod may resolve a name
// once and cache the answer until after such a policy takes effect.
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

// domainRule matches connections to the IPs that some domains resolved to.
type domainRule struct {
	domains      []policy.Domain
	portListName string // name of the port list; empty for all ports
}

// addDomainPeers adds the peers of a rule that are domain names.
func (b *groupBuilder) addDomainPeers(peers []policy.Peer, ports portSpec) {
	var r domainRule
	for _, p := range peers {
		r.domains = append(r.domains, p.Domains...)
	}
	if len(r.domains) == 0 || !ports.all && len(ports.ranges) == 0 {
		return
	}
	if !ports.all {
		r.portListName = b.portList(ports.ranges)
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
// An Update that finds its set full ends the rule, so open connections are recorded in a separate rule before the
// accepting one. A full set therefore denies nothing before the TTL expires. Refreshing an existing element needs no
// free capacity.
func (r domainRule) rules(x *ruleGroup) []ruleset.Rule {
	var rs []ruleset.Rule
	for _, d := range r.domains {
		for _, f := range []struct {
			dnsPrefix, activePrefix string
			clientAndServer         []ruleset.Field
		}{{ruleset.SetDNS4, ruleset.SetActive4, []ruleset.Field{ruleset.OriginalSource, ruleset.ReplySource}}, {ruleset.SetDNS6, ruleset.SetActive6, []ruleset.Field{ruleset.OriginalSource6, ruleset.ReplySource6}}} {
			answered, held := rule.InSet(ruleset.DomainSet(f.dnsPrefix, d), f.clientAndServer...), rule.InSet(ruleset.DomainSet(f.activePrefix, d), f.clientAndServer...)
			refresh := ruleset.Update{Fields: f.clientAndServer, Set: held.Set}
			for _, p := range r.portMatches(f.clientAndServer[0]) {
				rs = append(rs,
					x.actionRule(slices.Concat([]ruleset.Expr{ruleset.State{States: ruleset.StateEstablished | ruleset.StateRelated}, held}, p, []ruleset.Expr{refresh})...),
					rule.New(slices.Concat([]ruleset.Expr{answered}, p, []ruleset.Expr{refresh})...),
					x.actionRule(slices.Concat([]ruleset.Expr{answered}, p)...))
			}
		}
	}
	return rs
}

// portMatches returns the alternative matches for the rule's ports: one for each kind of packet in the IP family of f.
func (r domainRule) portMatches(f ruleset.Field) [][]ruleset.Expr {
	if r.portListName == "" {
		return [][]ruleset.Expr{nil}
	}
	var out [][]ruleset.Expr
	for _, v := range packetKinds() {
		if v.hasField(f) {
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
