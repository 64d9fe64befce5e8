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
	errors        = "errors"
	podErrors     = "pod_errors"     // errors from a local pod's veth
	meshErrors    = "mesh_errors"    // errors from the WireGuard devices
	outerErrors   = "outer_errors"   // errors from any other interface
	errorKinds    = "error_kinds"    // lets only useful ICMP error types pass
	unknownErrors = "unknown_errors" // errors from pods about connections without a conntrack entry
)

// icmpErrorTypes returns the ICMP and ICMPv6 error types. The useless ones are source quench and redirect.
func icmpErrors() (known, useless []ruleset.ICMPType) {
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
func errorChains() []ruleset.Chain {
	onEnd := func(chain, set4, set6 string) ruleset.Chain {
		return regular(chain, []ruleset.Rule{
			to(errorKinds, isIn(set4, ruleset.IPSource, ruleset.OriginalSource)), to(errorKinds, isIn(set4, ruleset.IPSource, ruleset.ReplySource)),
			to(errorKinds, isIn(set6, ruleset.IP6Source, ruleset.OriginalSource6)), to(errorKinds, isIn(set6, ruleset.IP6Source, ruleset.ReplySource6)),
			drop(),
		})
	}
	known, useless := icmpErrors()
	var kinds, unknown []ruleset.Rule
	for _, t := range known {
		kinds = append(kinds, ruleset.Rule{Exprs: []ruleset.Expr{t, ruleset.Verdict{Kind: ruleset.Return}}})
	}
	for _, t := range slices.Concat(known, useless) {
		unknown = append(unknown, drop(t))
	}
	var first []ruleset.Rule
	for _, protocol := range []uint8{1, 58} {
		first = append(first, to(podErrors, ruleset.Protocol{Number: protocol}, in(VethPrefix+"*")))
		first = append(first, onMesh(func(device string) ruleset.Rule {
			return to(meshErrors, ruleset.Protocol{Number: protocol}, in(device))
		})...)
		first = append(first, to(outerErrors, ruleset.Protocol{Number: protocol}))
	}
	return []ruleset.Chain{
		regular(errors, first),
		onEnd(podErrors, ruleset.SetSelf4, ruleset.SetSelf6),
		onEnd(meshErrors, ruleset.SetHome4, ruleset.SetHome6),
		regular(outerErrors, []ruleset.Rule{
			drop(isIn(ruleset.SetCluster4, ruleset.OriginalSource), isIn(ruleset.SetCluster4, ruleset.ReplySource)),
			drop(isIn(ruleset.SetCluster6, ruleset.OriginalSource6), isIn(ruleset.SetCluster6, ruleset.ReplySource6)),
			to(errorKinds),
		}),
		regular(errorKinds, append(kinds, drop(ruleset.Protocol{Number: 1}), drop(ruleset.Protocol{Number: 58}))),
		regular(unknownErrors, unknown),
	}
}

// sameNodeKeys returns the elements that match two IPs from the same one of the given CIDRs. Where CIDRs overlap, only
// the larger is used, because concatenated intervals must not overlap.
func homes(nodes []netip.Prefix) (keys4, keys6 []ruleset.Key) {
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
		r := prefixRange(p).part()
		if p.Addr().Is4() {
			keys4 = append(keys4, ruleset.IntervalKey(r, r))
		} else {
			keys6 = append(keys6, ruleset.IntervalKey(r, r))
		}
	}
	return keys4, keys6
}
