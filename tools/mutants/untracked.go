package main

// untrackedPacketMutants returns faults in the handling of packets without a conntrack entry: lost connections hang,
// valid ones are reset, or untracked packets get the wrong verdict.
func untrackedPacketMutants() []mutant {
	const file, pkg, test = "policy/compile/internal/base/hooks.go", "./policy/internal/datapathtest", "TestConnectionsLostByConntrackAreReset/IPv4"
	return []mutant{
		{
			name: "a connection lost by conntrack hangs instead of being reset", file: "policy/compile/internal/base/no_conntrack.go", tags: kernelTag,
			right: "\tif !k.CanReset {\n", wrong: "\tif true {\n", pkg: pkg, test: test, wantOutput: "hangs",
		},
		{
			name: "an invalid packet resets its connection", file: file,
			right: "rule.Jump(chainForwardNoConntrack, ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked})", wrong: "rule.Jump(chainForwardLostTCP, ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked})",
			pkg: "./policy/sim", test: "TestOnlyConnectionsLostByConntrackAreReset",
		},
		{
			name: "the node drops the resets that it sends to itself", file: file, tags: kernelTag,
			right: `rule.Accept(rule.InInterface("lo"), ruleset.State{States: ruleset.StateRelated}, ruleset.ResetFlag{}),`, wrong: "",
			pkg: pkg, test: test, wantOutput: "the node, the",
		},
		{
			name: "untracked packets to the node-local DNS cache are dropped", file: "policy/compile/internal/base/no_conntrack.go", tags: kernelTag,
			right: "rule.Goto(chainUntracked, ruleset.State{States: ruleset.StateUntracked}),", wrong: "",
			pkg: pkg, test: "TestEgressPolicyAppliesToNodeLocalDNS", wantOutput: "accept all",
		},
		{
			name: "untracked packets bypass egress policy", file: "policy/compile/internal/base/untracked.go", tags: kernelTag,
			right: "untrackedDispatcher().entryRules()", wrong: "[]ruleset.Rule{}",
			pkg: pkg, test: "TestEgressPolicyAppliesToNodeLocalDNS", wantOutput: "deny its address, tier Admin",
		},
	}
}
