package compile

import (
	"net/netip"

	"github.com/kithnet/kith/policy"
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

// dispatcher describes the lookup of a pod's entry chain for one kind of traffic. Arrays are indexed by IP family, IPv4
// first.
type dispatcher struct {
	chainName     string           // name of the chain with the verdict map lookup and the final drop
	podIPFields   [2]ruleset.Field // the packet or conntrack field that holds the pod's IP
	isolatedSets  [2]string
	verdictMaps   [2]string
	identifyChain string
	defaultAccept ruleset.Rule // last rule of an entry chain, for packets that no tier decides
	// tiers returns the policy chains in order of evaluation. Either may be nil.
	tiers       func(ingress, egress tierChains) [2]*policyChain
	chainSuffix string // appended to the names of the policy chains
}

// dispatcherChain gives a dispatcher's chain the name prefix of a NetworkPolicy chain, so that the metrics count its
// drops as policy denials in that direction.
func dispatcherChain(d policy.Direction, name string) string {
	return ruleset.ChainName(policy.NetworkPolicy, d, name)
}

func egressDispatcher() dispatcher {
	return dispatcher{
		chainName:     dispatcherChain(policy.Egress, "isolated"),
		podIPFields:   [2]ruleset.Field{ruleset.OriginalSource, ruleset.OriginalSource6},
		isolatedSets:  [2]string{ruleset.SetIsolatedEgress4, ruleset.SetIsolatedEgress6},
		verdictMaps:   [2]string{ruleset.MapEgress4, ruleset.MapEgress6},
		identifyChain: chainIdentifyServer,
		defaultAccept: gotoRule(chainAllowed),
		tiers: func(_, egress tierChains) [2]*policyChain {
			return [2]*policyChain{egress.admin, egress.networkOrBaseline}
		},
	}
}

func ingressDispatcher() dispatcher {
	return dispatcher{
		chainName:     dispatcherChain(policy.Ingress, "isolated"),
		podIPFields:   [2]ruleset.Field{ruleset.ReplySource, ruleset.ReplySource6},
		isolatedSets:  [2]string{ruleset.SetIsolatedIngress4, ruleset.SetIsolatedIngress6},
		verdictMaps:   [2]string{ruleset.MapIngress4, ruleset.MapIngress6},
		identifyChain: chainIdentifyClient,
		defaultAccept: gotoRule(chainAdmitted),
		tiers: func(ingress, _ tierChains) [2]*policyChain {
			return [2]*policyChain{ingress.admin, ingress.networkOrBaseline}
		},
	}
}

// nodeDispatcher handles connections from a pod to its own node, to which only ClusterNetworkPolicies apply.
func nodeDispatcher() dispatcher {
	return dispatcher{
		chainName:     dispatcherChain(policy.Egress, "isolated_node"),
		podIPFields:   [2]ruleset.Field{ruleset.OriginalSource, ruleset.OriginalSource6},
		isolatedSets:  [2]string{ruleset.SetCNPEgress4, ruleset.SetCNPEgress6},
		verdictMaps:   [2]string{ruleset.MapAdminEgress4, ruleset.MapAdminEgress6},
		identifyChain: chainIdentifyServer,
		defaultAccept: newRule(ruleset.PriorityNone{}, ruleset.Verdict{Kind: ruleset.Accept}),
		tiers: func(_, egress tierChains) [2]*policyChain {
			return [2]*policyChain{egress.admin, egress.baselineChain()}
		},
	}
}

// untrackedDispatcher is nodeDispatcher for packets without a conntrack entry.
func untrackedDispatcher() dispatcher {
	d := nodeDispatcher()
	d.chainName += untrackedSuffix
	d.podIPFields = [2]ruleset.Field{ruleset.IPSource, ruleset.IP6Source}
	d.verdictMaps = [2]string{ruleset.MapAdminUntracked4, ruleset.MapAdminUntracked6}
	d.identifyChain = chainIdentifyDestination
	d.chainSuffix = untrackedSuffix
	return d
}

func dispatchers() []dispatcher {
	return []dispatcher{egressDispatcher(), ingressDispatcher(), nodeDispatcher(), untrackedDispatcher()}
}

// entryRules returns the rules that jump to the policies of an isolated pod. Packets of other pods do not match them.
func (d dispatcher) entryRules() []ruleset.Rule {
	return []ruleset.Rule{jumpRule(d.chainName, inSet(d.isolatedSets[0], d.podIPFields[0])), jumpRule(d.chainName, inSet(d.isolatedSets[1], d.podIPFields[1]))}
}

// lookupChain drops an isolated pod's packet that reaches no verdict. Entry chains never return, so that happens only
// if the map lookup fails: the element was removed by another process, or the kernel missed it while it was being
// replaced (fixed by Linux commit b2f742c846ca, "restart set lookup on base_seq change"). The second set lookup lets
// the packet continue if a commit has just ended the isolation.
func (d dispatcher) lookupChain() ruleset.Chain {
	rules := []ruleset.Rule{verdictMapRule(d.podIPFields[0], d.verdictMaps[0]), verdictMapRule(d.podIPFields[1], d.verdictMaps[1])}
	for family, set := range d.isolatedSets {
		rules = append(rules, dropRule("no verdict", inSet(set, d.podIPFields[family])))
	}
	return regularChain(d.chainName, rules)
}

// identifyChain loads the identity number of the IP in the given fields, or Unknown for a pod IP without one. It
// repeats a failed lookup, which the kernel bug described at lookupChain may have caused.
func identifyChain(name string, four, six ruleset.Field) ruleset.Chain {
	found := ruleset.Verdict{Kind: ruleset.Return}
	lookup4 := newRule(ruleset.PriorityMap{Field: four, Map: ruleset.MapIdentity4}, found)
	lookup6 := newRule(ruleset.PriorityMap{Field: six, Map: ruleset.MapIdentity6}, found)
	return regularChain(name, []ruleset.Rule{
		lookup4, lookup6, lookup4, lookup6,
		newRule(ruleset.PriorityNone{}),
		newRule(inSet(ruleset.SetCluster4, four), notInSet(four, ruleset.SetNodes4), ruleset.PriorityUnknown{}),
		newRule(inSet(ruleset.SetCluster6, six), notInSet(six, ruleset.SetNodes6), ruleset.PriorityUnknown{}),
	})
}

// dispatchChains returns the fixed chains between the base chains and the entry chains.
func dispatchChains() []ruleset.Chain {
	chains := []ruleset.Chain{
		identifyChain(chainIdentifyClient, ruleset.OriginalSource, ruleset.OriginalSource6),
		identifyChain(chainIdentifyServer, ruleset.ReplySource, ruleset.ReplySource6),
		identifyChain(chainIdentifyDestination, ruleset.IPDestination, ruleset.IP6Destination),
		regularChain(ruleset.ChainRecheck, []ruleset.Rule{jumpRule(chainClosed, ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}), gotoRule(chainSenders)}),
	}
	for _, d := range dispatchers() {
		chains = append(chains, d.lookupChain())
	}
	return chains
}

// entryChain returns the name of an attachment's entry chain for d, or "" if no policy ever applies. Pods with the same
// policies share the chain.
func (c *Compiler) entryChain(a *attachmentState, d dispatcher) string {
	rules := []ruleset.Rule{jumpRule(d.identifyChain)}
	for tier := range 2 {
		if name := c.jumpTarget(a, func(ingress, egress tierChains) *policyChain { return d.tiers(ingress, egress)[tier] }, d.chainSuffix); name != "" {
			rules = append(rules, jumpRule(name))
		}
	}
	if len(rules) == 1 {
		return ""
	}
	// A NetworkPolicy chain always reaches a verdict. Without a final accept, a packet that returns from one is
	// dropped.
	if rest := d.tiers(a.ingress, a.egress)[1]; rest == nil || rest.tier != policy.NetworkPolicy || len(a.switchovers) > 0 {
		rules = append(rules, d.defaultAccept)
	}
	return c.acquireSharedChain(a, "tiers_", rules)
}

// dispatchElements returns the elements that send the traffic of a pod IP to its entry chains.
func (c *Compiler) dispatchElements(a *attachmentState, addr netip.Addr) []ruleset.ElementChange {
	key, family := ruleset.ExactKey(ruleset.AddrPart(addr)), byFamily(addr, 0, 1)
	elements := []ruleset.ElementChange{{Set: byFamily(addr, ruleset.SetSubjects4, ruleset.SetSubjects6), Key: key}}
	for _, d := range dispatchers() {
		if name := c.entryChain(a, d); name != "" {
			elements = append(elements,
				ruleset.ElementChange{Set: d.isolatedSets[family], Key: key},
				ruleset.ElementChange{Set: d.verdictMaps[family], Key: key, Value: jumpValue(name)})
		}
	}
	return elements
}
