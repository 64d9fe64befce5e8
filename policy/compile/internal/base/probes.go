package base

import (
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

const chainFragmentedProbes = "pieces"

// fragmentedProbeChain returns the chain that drops path MTU probes that a router has fragmented, which can happen if
// the sender's kernel does not let rules set the DF flag. Answering such a probe would confirm an MTU that is too large
// for the path, and the sender would then drop genuine "fragmentation needed" errors.
func fragmentedProbeChain() ruleset.Chain {
	return rule.BaseChain(chainFragmentedProbes, ruleset.Hook{Type: "filter", Name: "prerouting", Priority: priorityBeforeDefrag}, []ruleset.Rule{
		rule.Drop(FragmentedProbe, ruleset.FragmentedProbe{}, rule.InSet(ruleset.SetWireGuardPorts, ruleset.L4Proto, ruleset.DestinationPort)),
	})
}
