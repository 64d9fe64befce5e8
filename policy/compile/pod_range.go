package compile

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

const ntpPort = 123

// addUnknownNodeRules drops packets for the part of the pod range that no known Node has. A Node may join while the
// agent is stopped, and its pod CIDR then has no route into the tunnel. The rules do not reject, because the agent may
// only be late. Replies pass, so that a host in that range can still connect to the node.
func (r *exceptionRules) addUnknownNodeRules(f ipFamily) {
	list, ok := r.acquirePrefixList(f, r.writer.current.PodRanges)
	if !ok {
		return
	}
	// A rule ends if its update finds the set full, so the drops are separate rules.
	record := ruleset.Update{Fields: []ruleset.Field{f.destination}, Set: byFamily(f.unspecified(), ruleset.SetUnknown4, ruleset.SetUnknown6)}
	isUnknown := []ruleset.Expr{rule.InSet(list, f.destination), rule.NotInSet(f.destination, f.clusterSet)}
	isRequest := slices.Concat(isUnknown, []ruleset.Expr{ruleset.Direction{Of: ruleset.Original}}, r.notForAPIService(f))
	hasNoConnection := ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}
	r.outsideMesh = append(r.outsideMesh,
		rule.New(append(slices.Clone(isRequest), record)...),
		rule.Drop(base.NodeUnknown, isRequest...),
		rule.Drop(base.NodeUnknown, append(isUnknown, hasNoConnection)...))
}

// notForAPIService matches the connections whose client has not dialed Network.APIService.
func (r *exceptionRules) notForAPIService(f ipFamily) []ruleset.Expr {
	if ip := r.writer.current.APIService; f.isInFamily(ip) {
		list, _ := r.acquirePrefixList(f, hostPrefixes([]netip.Addr{ip}))
		return []ruleset.Expr{rule.NotInSet(f.dialed, list)}
	}
	return nil
}

// addNextPodCIDRRules drops new connections to the allocator's next blocks while the agent's timer has expired: those
// of pods, those that a Service has translated, and the node's own UDP. The agent may need a host in those blocks to
// start again, so the node's DNS, NTP and TCP pass. TCP sends no data unless a real host answers.
//
// The rules are in a NAT chain, after the shortcuts, so only the first packet of a connection that leaves the cluster
// pays for them.
func (r *exceptionRules) addNextPodCIDRRules(f ipFamily) {
	list, ok := r.acquirePrefixList(f, r.writer.current.NextPodCIDRs)
	if !ok {
		return
	}
	notThrough := func(name string) ruleset.Expr {
		return ruleset.Interface{Field: ruleset.OutInterface, Op: ruleset.NotEqual, Name: name}
	}
	notForPort := func(port uint16) ruleset.Expr {
		lookup := r.matchPortRange(ruleset.DestinationPort, port, port, identity.UDP)
		lookup.Op = ruleset.NotEqual
		return lookup
	}
	isOtherUDP := []ruleset.Expr{ruleset.Protocol{Number: uint8(identity.UDP)}, notForPort(dnsPort), notForPort(ntpPort)}
	for _, mayBeForPod := range [][]ruleset.Expr{{rule.InSet(f.clusterSet, f.source)}, {ruleset.HasDNAT{}}, isOtherUDP} {
		// A lookup needs a key from the packet. Clearing the priority gives all packets the same one.
		timerExpired := []ruleset.Expr{ruleset.ClearPriority{}, rule.NotInSet(ruleset.Priority, ruleset.SetNodeWatchTimer)}
		leaves := []ruleset.Expr{rule.InSet(list, f.destination), notThrough(anyKithInterface), notThrough("lo")}
		r.add(base.ChainMeshNAT, rule.Drop(base.NodeUnknown, slices.Concat(leaves, mayBeForPod, r.notForAPIService(f), timerExpired)...))
	}
}

// putPodRangeSets writes the dynamic sets that the rules for the pod range use, and deletes the others.
func (r *exceptionRules) putPodRangeSets() {
	network, want := r.writer.current, r.writer.desired
	for _, set := range ruleset.PodRangeSets() {
		guarded := network.PodRanges
		if set.Name == ruleset.SetNodeWatchTimer {
			guarded = network.NextPodCIDRs
		}
		if len(guarded) > 0 {
			want.putSet(set)
		} else if want.ruleset.Sets[set.Name] != nil {
			want.deleteSet(set.Name)
		}
	}
}
