package netwalk

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/nfnetlink"
)

// FilterChain returns the rules of a built-in chain in the filter table of iptables-nft. Only rules[:end] precede the
// chain's default verdict, which is its policy or a rule that drops all packets, with the catch-all rules before either.
func (f *Firewalls) FilterChain(name string) (rules []Rule, end int, dropsByDefault bool) {
	for _, chains := range f.kernel.chainsByHook {
		for _, c := range chains {
			if c.nftObject == (nftObject{f.kernel.family, "filter", name}) {
				rules, dropsByDefault = f.rulesOf(c.nftObject), c.policyDrop
			}
		}
	}
	end = slices.IndexFunc(rules, func(r Rule) bool { return f.dropsEverything(r) && !f.leadsToSpecificDrop(r) })
	if end < 0 && !dropsByDefault {
		return rules, len(rules), false
	} else if end < 0 {
		end = len(rules)
	}
	for i, r := range slices.Backward(rules[:end]) {
		if isCatchAll, dropsSome := f.dropsOfNewConnections(r); isCatchAll {
			end = i
		} else if dropsSome {
			break
		}
	}
	return rules, end, true
}

// dropsOfNewConnections reports whether a rule drops all new TCP or all new UDP connections, and whether it may drop any.
// Firewalls split their default verdict by protocol, to send a fitting rejection, and drop multicast before they reject.
func (f *Firewalls) dropsOfNewConnections(r Rule) (isCatchAll, dropsSome bool) {
	if !f.MayDrop(r) {
		return false, false
	}
	r.Expressions = slices.DeleteFunc(slices.Clone(r.Expressions), matchesBelowRate) // the rules that follow drop the excess
	everywhere := netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	if f.kernel.family == unix.AF_INET6 {
		everywhere = netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	}
	isAccept := func(r Rule) bool { return r.action().code == verdictAccept }
	isDrop := func(r Rule) bool { return r.action().code == verdictDrop }
	s := search{Firewalls: f, follows: matchesUnknown, omitsMulticast: true}
	s.wanted = func(r Rule) bool {
		return (isAccept(r) || isDrop(r)) && (s.low.Protocol == unix.IPPROTO_TCP || s.low.Protocol == unix.IPPROTO_UDP)
	}
	passing := s.inBaseChain(Traffic{From: everywhere, To: everywhere, In: "*", Out: "*"}, baseChain{hook: unix.NF_INET_FORWARD}, []Rule{r})
	stopsTCP, stopsUDP := !slices.Contains(passing, unix.IPPROTO_TCP), !slices.Contains(passing, unix.IPPROTO_UDP)
	stopsAll := stopsTCP && stopsUDP || (stopsTCP || stopsUDP) && f.endsInDrop(r)
	return stopsAll && !slices.ContainsFunc(s.found, isAccept) && !f.leadsToSpecificDrop(r), slices.ContainsFunc(s.found, isDrop)
}

// leadsToSpecificDrop reports whether a rule's target chain singles out some connections and drops them. Such a chain
// is the administrator's, even if it then drops the rest.
func (f *Firewalls) leadsToSpecificDrop(r Rule) bool {
	for _, next := range f.rulesOf(r.chain.inSameTable(r.action().chain)) {
		if isCatchAll, dropsSome := f.dropsOfNewConnections(next); dropsSome && !isCatchAll {
			return true
		} else if f.dropsEverything(next) {
			break
		}
	}
	return false
}

func (f *Firewalls) dropsEverything(r Rule) bool { return r.isUnconditional() && f.endsInDrop(r) }

// endsInDrop is like dropsAllMatches, but the chain may drop some packets with earlier rules, as to reject by protocol.
func (f *Firewalls) endsInDrop(r Rule) bool {
	v := r.action()
	for _, next := range f.rulesOf(r.chain.inSameTable(v.chain)) {
		isDrop := next.action().code == verdictDrop
		if next.action().isFinal() && (!isDrop || next.isUnconditional()) {
			return isDrop
		}
	}
	return v.code == verdictDrop
}

func matchesBelowRate(x nfnetlink.Expression) bool {
	return x.Name == "limit" && x.Uint32(unix.NFTA_LIMIT_FLAGS)&unix.NFT_LIMIT_F_INV == 0
}
