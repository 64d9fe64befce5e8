package base

import (
	"slices"

	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// The chains that validate ICMP errors. Conntrack classifies an error as RELATED by the packet that it quotes, and
// ignores the sender. Without these chains, any pod could send errors about any connection, with an arbitrary payload.
const (
	// receives all RELATED packets; valid packets return, and continue to the connection's policies
	ChainICMPErrors          = "errors"
	chainPodICMPErrors       = "pod_errors"     // errors from a local pod's veth
	ChainMeshICMPErrors      = "mesh_errors"    // errors from the WireGuard devices
	chainExternalICMPErrors  = "outer_errors"   // errors from any other interface
	ChainICMPErrorTypes      = "error_kinds"    // drops all ICMP types except the errors that endpoints need
	chainUntrackedICMPErrors = "unknown_errors" // errors from pods about connections without a conntrack entry
)

// icmpErrorTypes returns the ICMP and ICMPv6 error types, split into those that endpoints need, and the unneeded source
// quench and redirect.
func icmpErrorTypes() (needed, unneeded []ruleset.ICMPType) {
	typesOf := func(protocol uint8, types ...uint8) (out []ruleset.ICMPType) {
		for _, t := range types {
			out = append(out, ruleset.ICMPType{Protocol: protocol, Type: t})
		}
		return out
	}
	return append(typesOf(1, 3, 11, 12), typesOf(58, 1, 2, 3, 4)...), typesOf(1, 4, 5)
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
		return rule.RegularChain(chain, []ruleset.Rule{
			rule.Goto(ChainICMPErrorTypes, rule.InSet(set4, ruleset.IPSource, ruleset.OriginalSource)), rule.Goto(ChainICMPErrorTypes, rule.InSet(set4, ruleset.IPSource, ruleset.ReplySource)),
			rule.Goto(ChainICMPErrorTypes, rule.InSet(set6, ruleset.IP6Source, ruleset.OriginalSource6)), rule.Goto(ChainICMPErrorTypes, rule.InSet(set6, ruleset.IP6Source, ruleset.ReplySource6)),
			rule.Drop(ICMPError),
		})
	}
	needed, unneeded := icmpErrorTypes()
	var kinds, unknown []ruleset.Rule
	for _, t := range needed {
		kinds = append(kinds, ruleset.Rule{Exprs: []ruleset.Expr{t, ruleset.Verdict{Kind: ruleset.Return}}})
	}
	for _, t := range slices.Concat(needed, unneeded) {
		unknown = append(unknown, rule.Drop(ICMPError, t))
	}
	var first []ruleset.Rule
	for _, protocol := range []uint8{1, 58} {
		first = append(first, rule.Goto(chainPodICMPErrors, ruleset.Protocol{Number: protocol}, rule.InInterface(VethPrefix+"*")))
		first = append(first, perMeshDevice(func(device string) ruleset.Rule {
			return rule.Goto(ChainMeshICMPErrors, ruleset.Protocol{Number: protocol}, rule.InInterface(device))
		})...)
		first = append(first, rule.Goto(chainExternalICMPErrors, ruleset.Protocol{Number: protocol}))
	}
	return []ruleset.Chain{
		rule.RegularChain(ChainICMPErrors, first),
		fromEndpoint(chainPodICMPErrors, ruleset.SetSamePod4, ruleset.SetSamePod6),
		fromEndpoint(ChainMeshICMPErrors, ruleset.SetSameNode4, ruleset.SetSameNode6),
		rule.RegularChain(chainExternalICMPErrors, []ruleset.Rule{
			rule.Drop(ICMPError, rule.InSet(ruleset.SetCluster4, ruleset.OriginalSource), rule.InSet(ruleset.SetCluster4, ruleset.ReplySource)),
			rule.Drop(ICMPError, rule.InSet(ruleset.SetCluster6, ruleset.OriginalSource6), rule.InSet(ruleset.SetCluster6, ruleset.ReplySource6)),
			rule.Goto(ChainICMPErrorTypes),
		}),
		rule.RegularChain(ChainICMPErrorTypes, append(kinds, rule.Drop(ICMPError, ruleset.Protocol{Number: 1}), rule.Drop(ICMPError, ruleset.Protocol{Number: 58}))),
		rule.RegularChain(chainUntrackedICMPErrors, unknown),
	}
}
