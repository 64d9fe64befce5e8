package compile

import (
	"net/netip"
	"reflect"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// dnsProtocols are the protocols on which DNS uses policy.DNSPort.
var dnsProtocols = [...]identity.Protocol{identity.TCP, identity.UDP}

// nodeDNSLists names the lists by which an egress group matches queries to a resolver on the pod's own node. A name is
// empty if the group matches no such query.
type nodeDNSLists struct {
	cachePorts string // the ports on which a rule matches the cluster's DNS pods, and so NodeLocal DNSCache
	dialed     string // the IPs and ports that a query may have dialed before the node redirected it to loopback
}

// acquireNodeDNSLists takes references to the lists for the given egress rules.
func (b *groupBuilder) acquireNodeDNSLists(run ruleRun) (lists nodeDNSLists) {
	var cachePorts []portRange
	var dialed []ruleset.Key
	for _, protocol := range dnsProtocols {
		port := portRange{uint8(protocol), policy.DNSPort, policy.DNSPort}
		var ranges []addrRange
		for _, r := range run.rules {
			if b.compiler.dns.IsMatchedBy(b.chain.subjectNamespace(r.policy), r.rule, protocol) {
				cachePorts = append(cachePorts, port)
			}
			ranges = append(ranges, b.rangesOnPort(r.rule, port)...)
		}
		for _, r := range mergeRanges(ranges) {
			if r.from.Is4() {
				dialed = append(dialed, ruleset.IntervalKey(r.keyPart(), ruleset.ProtocolPart(port.protocol), ruleset.PortPart(port.first, port.last)))
			}
		}
	}
	return nodeDNSLists{cachePorts: b.acquirePortList(cachePorts), dialed: b.acquireList(ruleset.ListBlock4, dialed)}
}

// rangesOnPort returns the IPs that r matches by address on a single port.
func (b *groupBuilder) rangesOnPort(r policy.Rule, port portRange) []addrRange {
	hasPort := func(p policy.Port) bool {
		return p.Name == "" && uint8(p.Protocol) == port.protocol && p.First <= port.first && port.first <= p.Last
	}
	switch {
	case !r.AllPorts && !slices.ContainsFunc(r.Ports, hasPort):
		return nil
	case r.AllPeers:
		return []addrRange{prefixRange(netip.PrefixFrom(netip.IPv4Unspecified(), 0))}
	}
	return b.compiler.peerRanges(r.Peers, b.action).ranges
}

// nodeDNSRules returns the group's rules for queries to NodeLocal DNSCache, and for redirected queries.
func (g *ruleGroup) nodeDNSRules() (rules []ruleset.Rule) {
	if list := g.nodeDNS.cachePorts; list != "" {
		rules = append(rules, g.actionRule(isUntracked(), rule.InSet(list, ruleset.DestinationPort, ruleset.L4Proto)))
	}
	if list := g.nodeDNS.dialed; list != "" {
		rules = append(rules, g.actionRule(rule.InSet(list, ruleset.OriginalDestination, ruleset.ConnProtocol, ruleset.OriginalDestinationPort)))
	}
	return rules
}

// updateClusterDNS reads the DNS pods from the identity table, and reports whether they have changed.
func (c *groupCompiler) updateClusterDNS() (hasChanged bool) {
	var ids []*identity.Identity
	for id := range c.identities.IdentitiesIn(policy.DNSNamespace) {
		if policy.IsDNSPod(id.Namespace(), id.Labels().Get(policy.DNSLabel)) {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, func(a, b *identity.Identity) int { return strings.Compare(a.String(), b.String()) })
	var pods []identity.Pod
	for _, id := range ids {
		pods = append(pods, identity.Pod{
			Namespace: id.Namespace(), Labels: id.Labels().Map(), Ports: id.NamedPorts(),
			Addresses: slices.SortedFunc(c.identities.Addresses(id), netip.Addr.Compare),
		})
	}
	namespace, _ := c.identities.KnownNamespace(policy.DNSNamespace)
	dns := policy.NewClusterDNS(namespace, pods, c.network.current.Nodes)
	if reflect.DeepEqual(*c.dns, dns) {
		return false
	}
	c.dns = &dns
	return true
}
