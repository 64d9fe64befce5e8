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
// A commit may happen between any two lookups. The packet therefore reads the pod's entry chain once and the peer's
// identity once, in that order, and policy/internal/transition relies on that.

// The chains that load the peer's identity number into the packet's priority.
const (
	chainIdentifyClient      = "identify_client"
	chainIdentifyServer      = "identify_server"
	chainIdentifyDestination = "identify_destination" // for untracked packets
)

// Dispatcher describes the lookup of a pod's entry chain for one kind of traffic. Arrays are indexed by IP family, IPv4
// first.
type Dispatcher struct {
	Direction           policy.Direction // of the policies that apply
	OnlyClusterPolicies bool             // NetworkPolicies do not apply to this traffic
	IsolatedSets        [2]string        // the pod IPs that must reach a verdict
	VerdictMaps         [2]string        // from a pod IP to its entry chain
	IdentifyChain       string           // loads the peer's identity; an entry chain calls it first
	DefaultAccept       ruleset.Rule     // last rule of an entry chain, for packets that no tier decides
	ChainSuffix         string           // appended to the names of the policy chains

	chainName   string           // name of the chain with the verdict map lookup and the final drop
	podIPFields [2]ruleset.Field // the packet or conntrack field that holds the pod's IP
}

// dispatcherChain gives a dispatcher's chain the name prefix of a NetworkPolicy chain, so that the metrics count its
// drops as policy denials in that direction.
func dispatcherChain(d policy.Direction, name string) string {
	return ruleset.ChainName(policy.NetworkPolicy, d, name)
}

func egressDispatcher() Dispatcher {
	return Dispatcher{
		Direction:     policy.Egress,
		chainName:     dispatcherChain(policy.Egress, "isolated"),
		podIPFields:   [2]ruleset.Field{ruleset.OriginalSource, ruleset.OriginalSource6},
		IsolatedSets:  [2]string{ruleset.SetIsolatedEgress4, ruleset.SetIsolatedEgress6},
		VerdictMaps:   [2]string{ruleset.MapEgress4, ruleset.MapEgress6},
		IdentifyChain: chainIdentifyServer,
		DefaultAccept: rule.Goto(ChainAllowed),
	}
}

func ingressDispatcher() Dispatcher {
	return Dispatcher{
		Direction:     policy.Ingress,
		chainName:     dispatcherChain(policy.Ingress, "isolated"),
		podIPFields:   [2]ruleset.Field{ruleset.ReplySource, ruleset.ReplySource6},
		IsolatedSets:  [2]string{ruleset.SetIsolatedIngress4, ruleset.SetIsolatedIngress6},
		VerdictMaps:   [2]string{ruleset.MapIngress4, ruleset.MapIngress6},
		IdentifyChain: chainIdentifyClient,
		DefaultAccept: rule.Goto(ChainAdmitted),
	}
}

// nodeDispatcher handles connections from a pod to its own node, to which only ClusterNetworkPolicies apply.
func nodeDispatcher() Dispatcher {
	return Dispatcher{
		Direction:           policy.Egress,
		OnlyClusterPolicies: true,
		chainName:           dispatcherChain(policy.Egress, "isolated_node"),
		podIPFields:         [2]ruleset.Field{ruleset.OriginalSource, ruleset.OriginalSource6},
		IsolatedSets:        [2]string{ruleset.SetCNPEgress4, ruleset.SetCNPEgress6},
		VerdictMaps:         [2]string{ruleset.MapAdminEgress4, ruleset.MapAdminEgress6},
		IdentifyChain:       chainIdentifyServer,
		DefaultAccept:       rule.New(ruleset.PriorityNone{}, ruleset.Verdict{Kind: ruleset.Accept}),
	}
}

// untrackedDispatcher is nodeDispatcher for packets without a conntrack entry.
func untrackedDispatcher() Dispatcher {
	d := nodeDispatcher()
	d.chainName += UntrackedSuffix
	d.podIPFields = [2]ruleset.Field{ruleset.IPSource, ruleset.IP6Source}
	d.VerdictMaps = [2]string{ruleset.MapAdminUntracked4, ruleset.MapAdminUntracked6}
	d.IdentifyChain = chainIdentifyDestination
	d.ChainSuffix = UntrackedSuffix
	return d
}

// Dispatchers returns one Dispatcher for each kind of traffic that policies evaluate.
func Dispatchers() []Dispatcher {
	return []Dispatcher{egressDispatcher(), ingressDispatcher(), nodeDispatcher(), untrackedDispatcher()}
}

// entryRules returns the rules that jump to the policies of an isolated pod. Packets of other pods do not match them.
func (d Dispatcher) entryRules() []ruleset.Rule {
	return []ruleset.Rule{rule.Jump(d.chainName, rule.InSet(d.IsolatedSets[0], d.podIPFields[0])), rule.Jump(d.chainName, rule.InSet(d.IsolatedSets[1], d.podIPFields[1]))}
}

// lookupChain drops an isolated pod's packet that reaches no verdict. Entry chains never return, so that happens only
// if the map lookup fails: the element was removed by another process, or the kernel missed it while it was being
// replaced (fixed by Linux commit b2f742c846ca, "restart set lookup on base_seq change"). The second set lookup lets
// the packet continue if a commit has just ended the isolation.
func (d Dispatcher) lookupChain() ruleset.Chain {
	rules := []ruleset.Rule{rule.VerdictMap(d.podIPFields[0], d.VerdictMaps[0]), rule.VerdictMap(d.podIPFields[1], d.VerdictMaps[1])}
	for family, set := range d.IsolatedSets {
		rules = append(rules, rule.Drop("no verdict", rule.InSet(set, d.podIPFields[family])))
	}
	return rule.RegularChain(d.chainName, rules)
}

// identifyChain loads the identity number of the IP in the given fields, or Unknown for a pod IP without one. It
// repeats a failed lookup, which the kernel bug described at lookupChain may have caused.
func identifyChain(name string, four, six ruleset.Field) ruleset.Chain {
	found := ruleset.Verdict{Kind: ruleset.Return}
	lookup4 := rule.New(ruleset.PriorityMap{Field: four, Map: ruleset.MapIdentity4}, found)
	lookup6 := rule.New(ruleset.PriorityMap{Field: six, Map: ruleset.MapIdentity6}, found)
	return rule.RegularChain(name, []ruleset.Rule{
		lookup4, lookup6, lookup4, lookup6,
		rule.New(ruleset.PriorityNone{}),
		rule.New(rule.InSet(ruleset.SetCluster4, four), rule.NotInSet(four, ruleset.SetNodes4), ruleset.PriorityUnknown{}),
		rule.New(rule.InSet(ruleset.SetCluster6, six), rule.NotInSet(six, ruleset.SetNodes6), ruleset.PriorityUnknown{}),
	})
}

// dispatchChains returns the fixed chains between the base chains and the entry chains.
func dispatchChains() []ruleset.Chain {
	chains := []ruleset.Chain{
		identifyChain(chainIdentifyClient, ruleset.OriginalSource, ruleset.OriginalSource6),
		identifyChain(chainIdentifyServer, ruleset.ReplySource, ruleset.ReplySource6),
		identifyChain(chainIdentifyDestination, ruleset.IPDestination, ruleset.IP6Destination),
		rule.RegularChain(ruleset.ChainRecheck, []ruleset.Rule{rule.Jump(chainClosed, ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}), rule.Goto(chainSenders)}),
	}
	for _, d := range Dispatchers() {
		chains = append(chains, d.lookupChain())
	}
	return chains
}
