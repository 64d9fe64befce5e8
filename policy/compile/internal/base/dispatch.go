package base

import (
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// A packet reaches its pod's policies in four steps:
//
//	set of isolated IPs → verdict map → entry chain (tiers_…): identity lookup, then each tier in order → accept or drop
//
// An nftables commit may happen between any two lookups. To get a consistent verdict, a packet looks up the pod's entry
// chain exactly once, and then the peer's identity exactly once. Package policy/internal/transition relies on that
// order.

// The chains that load the peer's identity number into the packet's priority.
const (
	chainIdentifyClient      = "identify_client"
	chainIdentifyServer      = "identify_server"
	chainIdentifyDestination = "identify_destination" // for untracked packets
)

// Dispatcher describes how one kind of traffic finds a pod's entry chain, which calls the pod's policy chains in tier
// order. Arrays are indexed by IP family, IPv4 first.
type Dispatcher struct {
	Direction     policy.Direction // whether ingress or egress policies apply
	IsolatedSets  [2]string        // names of the sets of pod IPs that a policy selects
	VerdictMaps   [2]string        // names of the maps from a pod IP to its entry chain
	IdentifyChain string           // loads the peer's identity; an entry chain calls it first
	DefaultAccept ruleset.Rule     // last rule of an entry chain, for packets that no tier decides
	ChainSuffix   string           // appended to the names of the policy chains

	chainName   string           // name of the chain with the verdict map lookup and the final drop
	podIPFields [2]ruleset.Field // the packet or conntrack field that holds the pod's IP
}

// dispatcherChainName names a dispatcher's chain like a NetworkPolicy chain, so that the metrics count the chain's
// drops as policy denials in direction d.
func dispatcherChainName(d policy.Direction, name string) string {
	return ruleset.ChainName(policy.NetworkPolicy, d, name)
}

func egressDispatcher() Dispatcher {
	return Dispatcher{
		Direction:     policy.Egress,
		chainName:     dispatcherChainName(policy.Egress, "isolated"),
		podIPFields:   [2]ruleset.Field{ruleset.OriginalSource, ruleset.OriginalSource6},
		IsolatedSets:  [2]string{ruleset.SetIsolatedEgress4, ruleset.SetIsolatedEgress6},
		VerdictMaps:   [2]string{ruleset.MapEgress4, ruleset.MapEgress6},
		IdentifyChain: chainIdentifyServer,
		DefaultAccept: rule.Goto(ChainEgressAccept),
	}
}

func ingressDispatcher() Dispatcher {
	return Dispatcher{
		Direction:     policy.Ingress,
		chainName:     dispatcherChainName(policy.Ingress, "isolated"),
		podIPFields:   [2]ruleset.Field{ruleset.ReplySource, ruleset.ReplySource6},
		IsolatedSets:  [2]string{ruleset.SetIsolatedIngress4, ruleset.SetIsolatedIngress6},
		VerdictMaps:   [2]string{ruleset.MapIngress4, ruleset.MapIngress6},
		IdentifyChain: chainIdentifyClient,
		DefaultAccept: rule.Goto(ChainIngressAccept),
	}
}

// untrackedDispatcher handles the packets from a pod to its own node that chainUntracked evaluates.
func untrackedDispatcher() Dispatcher {
	return Dispatcher{
		Direction:     policy.Egress,
		chainName:     dispatcherChainName(policy.Egress, "isolated_node") + UntrackedSuffix,
		podIPFields:   [2]ruleset.Field{ruleset.IPSource, ruleset.IP6Source},
		IsolatedSets:  [2]string{ruleset.SetIsolatedEgress4, ruleset.SetIsolatedEgress6},
		VerdictMaps:   [2]string{ruleset.MapUntracked4, ruleset.MapUntracked6},
		IdentifyChain: chainIdentifyDestination,
		DefaultAccept: rule.New(ruleset.ClearPriority{}, ruleset.Verdict{Kind: ruleset.Accept}),
		ChainSuffix:   UntrackedSuffix,
	}
}

// Dispatchers returns one Dispatcher for each kind of traffic that policies evaluate.
func Dispatchers() []Dispatcher {
	return []Dispatcher{egressDispatcher(), ingressDispatcher(), untrackedDispatcher()}
}

// entryRules returns the rules that jump to the dispatcher's lookup chain if a policy selects the packet's pod. Packets
// of other pods continue with the next rule.
func (d Dispatcher) entryRules() []ruleset.Rule {
	return []ruleset.Rule{rule.Jump(d.chainName, rule.InSet(d.IsolatedSets[0], d.podIPFields[0])), rule.Jump(d.chainName, rule.InSet(d.IsolatedSets[1], d.podIPFields[1]))}
}

// lookupChain returns the chain that looks up a pod's entry chain in the verdict map, and fails closed if there is
// none.
//
// Entry chains never return, so a packet gets past the lookup only if the map has no element for the pod: another
// process removed it, or the kernel missed it while it was being replaced (fixed by Linux commit b2f742c846ca, "restart
// set lookup on base_seq change"). The drop rule checks the set of isolated pods again, so that the packet passes if a
// commit has just removed the pod's last policy.
func (d Dispatcher) lookupChain() ruleset.Chain {
	rules := []ruleset.Rule{rule.VerdictMap(d.podIPFields[0], d.VerdictMaps[0]), rule.VerdictMap(d.podIPFields[1], d.VerdictMaps[1])}
	for family, set := range d.IsolatedSets {
		rules = append(rules, rule.Drop("no verdict", rule.InSet(set, d.podIPFields[family])))
	}
	return rule.RegularChain(d.chainName, rules)
}

// identifyChain returns a chain that stores the identity number of the IP in the given fields in the packet's priority,
// or Unknown for a pod IP without an identity. Each map lookup is tried twice, because the kernel can miss an element
// that is being replaced (see lookupChain).
func identifyChain(name string, four, six ruleset.Field) ruleset.Chain {
	found := ruleset.Verdict{Kind: ruleset.Return}
	lookup4 := rule.New(ruleset.SetPriorityFromMap{Field: four, Map: ruleset.MapIdentity4}, found)
	lookup6 := rule.New(ruleset.SetPriorityFromMap{Field: six, Map: ruleset.MapIdentity6}, found)
	return rule.RegularChain(name, []ruleset.Rule{
		lookup4, lookup6, lookup4, lookup6,
		rule.New(ruleset.ClearPriority{}),
		rule.New(rule.InSet(ruleset.SetCluster4, four), rule.NotInSet(four, ruleset.SetNodes4), ruleset.SetPriorityUnknown{}),
		rule.New(rule.InSet(ruleset.SetCluster6, six), rule.NotInSet(six, ruleset.SetNodes6), ruleset.SetPriorityUnknown{}),
	})
}

// dispatchChains returns the fixed chains between the base chains and the entry chains.
func dispatchChains() []ruleset.Chain {
	chains := []ruleset.Chain{
		identifyChain(chainIdentifyClient, ruleset.OriginalSource, ruleset.OriginalSource6),
		identifyChain(chainIdentifyServer, ruleset.ReplySource, ruleset.ReplySource6),
		identifyChain(chainIdentifyDestination, ruleset.IPDestination, ruleset.IP6Destination),
		rule.RegularChain(ruleset.ChainRecheck, []ruleset.Rule{rule.Jump(chainForwardNoConntrack, ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}), rule.Goto(chainEgressDispatch)}),
	}
	for _, d := range Dispatchers() {
		chains = append(chains, d.lookupChain())
	}
	return chains
}
