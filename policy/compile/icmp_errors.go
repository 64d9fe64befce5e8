package compile

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy/ruleset"
)

// The chains that validate ICMP errors. Conntrack classifies an error as RELATED by the packet that it quotes, and
// ignores the sender. Without these chains, any pod could send errors about any connection, with an arbitrary payload.
const (
	// entry for RELATED packets; those that return continue to the connection's policies
	chainErrors        = "errors"
	chainPodErrors     = "pod_errors"     // errors from a local pod's veth
	chainMeshErrors    = "mesh_errors"    // errors from the WireGuard devices
	chainOuterErrors   = "outer_errors"   // errors from any other interface
	chainErrorKinds    = "error_kinds"    // lets only useful ICMP error types pass
	chainUnknownErrors = "unknown_errors" // errors from pods about connections without a conntrack entry
)

// icmpErrorTypes returns the ICMP and ICMPv6 error types. The useless ones are source quench and redirect.
func icmpErrorTypes() (known, useless []ruleset.ICMPType) {
	of := func(protocol uint8, types ...uint8) (out []ruleset.ICMPType) {
		for _, t := range types {
			out = append(out, ruleset.ICMPType{Protocol: protocol, Type: t})
		}
		return out
	}
	return append(of(1, 3, 11, 12), of(58, 1, 2, 3, 4)...), of(1, 4, 5)
}

// icmpErrorChains returns the chains that check the sender of an ICMP error against the connection that it refers to:
//   - From a veth, the pod must be the connection's client or its server after DNAT.
//   - From the mesh, the sender must be on the same node as the client or the server. That node has already checked its
//     pods' errors.
//   - From elsewhere, such as a router, the connection must have an endpoint outside the cluster.
//
// Policies then evaluate the error like a packet of the connection, so the endpoints of a denied connection cannot
// exchange errors.
func icmpErrorChains() []ruleset.Chain {
	fromEndpoint := func(chain, set4, set6 string) ruleset.Chain {
		return regularChain(chain, []ruleset.Rule{
			gotoRule(chainErrorKinds, inSet(set4, ruleset.IPSource, ruleset.OriginalSource)), gotoRule(chainErrorKinds, inSet(set4, ruleset.IPSource, ruleset.ReplySource)),
			gotoRule(chainErrorKinds, inSet(set6, ruleset.IP6Source, ruleset.OriginalSource6)), gotoRule(chainErrorKinds, inSet(set6, ruleset.IP6Source, ruleset.ReplySource6)),
			dropRule(ICMPError),
		})
	}
	known, useless := icmpErrorTypes()
	var kinds, unknown []ruleset.Rule
	for _, t := range known {
		kinds = append(kinds, ruleset.Rule{Exprs: []ruleset.Expr{t, ruleset.Verdict{Kind: ruleset.Return}}})
	}
	for _, t := range slices.Concat(known, useless) {
		unknown = append(unknown, dropRule(ICMPError, t))
	}
	var first []ruleset.Rule
	for _, protocol := range []uint8{1, 58} {
		first = append(first, gotoRule(chainPodErrors, ruleset.Protocol{Number: protocol}, inInterface(VethPrefix+"*")))
		first = append(first, perMeshDevice(func(device string) ruleset.Rule {
			return gotoRule(chainMeshErrors, ruleset.Protocol{Number: protocol}, inInterface(device))
		})...)
		first = append(first, gotoRule(chainOuterErrors, ruleset.Protocol{Number: protocol}))
	}
	return []ruleset.Chain{
		regularChain(chainErrors, first),
		fromEndpoint(chainPodErrors, ruleset.SetSelf4, ruleset.SetSelf6),
		fromEndpoint(chainMeshErrors, ruleset.SetHome4, ruleset.SetHome6),
		regularChain(chainOuterErrors, []ruleset.Rule{
			dropRule(ICMPError, inSet(ruleset.SetCluster4, ruleset.OriginalSource), inSet(ruleset.SetCluster4, ruleset.ReplySource)),
			dropRule(ICMPError, inSet(ruleset.SetCluster6, ruleset.OriginalSource6), inSet(ruleset.SetCluster6, ruleset.ReplySource6)),
			gotoRule(chainErrorKinds),
		}),
		regularChain(chainErrorKinds, append(kinds, dropRule(ICMPError, ruleset.Protocol{Number: 1}), dropRule(ICMPError, ruleset.Protocol{Number: 58}))),
		regularChain(chainUnknownErrors, unknown),
	}
}

// sameNodeKeys returns the elements that match two IPs from the same one of the given CIDRs. Where CIDRs overlap, only
// the larger is used, because concatenated intervals must not overlap.
func sameNodeKeys(nodes []netip.Prefix) (keys4, keys6 []ruleset.Key) {
	ps := slices.Clone(nodes)
	slices.SortFunc(ps, func(a, b netip.Prefix) int {
		if c := a.Masked().Addr().Compare(b.Masked().Addr()); c != 0 {
			return c
		}
		return a.Bits() - b.Bits()
	})
	var last netip.Prefix
	for _, p := range ps {
		if last.IsValid() && last.Overlaps(p) {
			continue
		}
		last = p
		r := prefixRange(p).keyPart()
		if p.Addr().Is4() {
			keys4 = append(keys4, ruleset.IntervalKey(r, r))
		} else {
			keys6 = append(keys6, ruleset.IntervalKey(r, r))
		}
	}
	return keys4, keys6
}
