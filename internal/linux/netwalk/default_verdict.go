package netwalk

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// shorewallRejectChain is Shorewall's default verdict. In IPv6 it first drops the anycast addresses of the node's
// subnets.
const shorewallRejectChain = "reject"

// FilterChain returns the rules of a built-in chain in the filter table of iptables-nft. Only rules[:end] precede the
// chain's default verdict, which is its policy or a rule that drops all packets, with the catch-all rules before
// either.
func (f *Firewalls) FilterChain(name string) (rules []Rule, end int, dropsByDefault bool) {
	for _, chains := range f.kernel.chainsByHook {
		for _, c := range chains {
			if c.nftObject == (nftObject{f.kernel.family, "filter", name}) {
				rules, dropsByDefault = f.rulesOf(c.nftObject), c.policyDrop
			}
		}
	}
	end = slices.IndexFunc(rules, func(r Rule) bool { return r.isUnconditional() && f.dropsOf(r).all })
	if end < 0 && !dropsByDefault {
		return rules, len(rules), false
	} else if end < 0 {
		end = len(rules)
	}
	return rules, f.firstCatchAll(rules[:end]), true
}

// firstCatchAll returns the index at which the final catch-all rules start. Firewalls split their default verdict by
// protocol, to send a fitting rejection. Rules before an accept, a jump or a drop of another protocol count only if
// they stop both TCP and UDP.
func (f *Firewalls) firstCatchAll(rules []Rule) int {
	first, isFinal := len(rules), true
	var run dropSummary
	for i, r := range slices.Backward(rules) {
		switch d := f.dropsOf(r); {
		case d.specific:
			return first
		case d.tcp || d.udp:
			run = dropSummary{tcp: run.tcp || d.tcp, udp: run.udp || d.udp}
			if isFinal || run.tcp && run.udp {
				first, isFinal = i, true
			}
		case d.some:
			isFinal = false
		case r.action().isFinal() && !f.dropsAllMatches(r) && !r.IsFromKith():
			run, isFinal = dropSummary{}, false
		}
	}
	return first
}

// dropSummary tells which new unicast connections a rule drops, itself or in the chains that it leads to.
type dropSummary struct {
	specific      bool // it tells connections apart by more than their protocol, so it is the administrator's
	tcp, udp, all bool // otherwise, it drops every connection of that kind
	some          bool // it drops every connection of some protocol, apart from ICMP and IGMP
}

func (f *Firewalls) dropsOf(rule Rule) dropSummary {
	if !f.MayDrop(rule) {
		return dropSummary{}
	}
	everywhere := netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	if f.kernel.family == unix.AF_INET6 {
		everywhere = netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	}
	base := baseChain{hook: unix.NF_INET_FORWARD}
	switch rule.chain.name {
	case "INPUT":
		base.hook = unix.NF_INET_LOCAL_IN
	case "OUTPUT":
		base.hook = unix.NF_INET_LOCAL_OUT
	}
	var isSpecific, accepts bool
	var matched, dropped []uint8 // protocols
	s := search{Firewalls: f, minCoverage: matchesUnknown, omitsMulticast: true, ignoresRates: true}
	s.wanted = func(r Rule) bool {
		// Default verdicts treat the types of ICMP differently, and IGMP is multicast.
		if s.low.Protocol == ICMPFor(everywhere.Addr()) || s.low.Protocol == unix.IPPROTO_IGMP {
			return false
		}
		covered, v := s.match(r)
		isSpecific = isSpecific || covered < matchesAll && f.MayDrop(r) && r.chain.name != shorewallRejectChain
		accepts = accepts || v.code == verdictAccept
		matched = append(matched, s.low.Protocol)
		if r.action().code == verdictDrop {
			dropped = append(dropped, s.low.Protocol)
		}
		s.isDone = isSpecific && len(dropped) > 0
		return false
	}
	passing := s.inBaseChain(Traffic{From: everywhere, To: everywhere, In: "*", Out: "*"}, base, []Rule{rule})
	passes := func(protocol uint8) bool { return slices.Contains(passing, protocol) }
	d := dropSummary{tcp: !passes(unix.IPPROTO_TCP), udp: !passes(unix.IPPROTO_UDP), all: len(passing) == 0, some: true}
	chainChoosesProtocol := d.tcp != d.udp && slices.Contains(matched, unix.IPPROTO_TCP) && slices.Contains(matched, unix.IPPROTO_UDP)
	if len(dropped) == 0 {
		return dropSummary{}
	} else if isSpecific || accepts || slices.ContainsFunc(dropped, passes) || chainChoosesProtocol {
		return dropSummary{specific: true}
	}
	return d
}
