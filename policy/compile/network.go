package compile

import (
	"net/netip"
	"reflect"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/ruleset"
)

// networkWriter writes the parts of the ruleset that depend only on the Network: the sets of node addresses, and the
// anti-spoofing (guard) and NAT chains with their configured exceptions.
type networkWriter struct {
	desired        *desiredRuleset
	lists          *listPool
	current        Network
	dirty          bool     // the Network has changed since the last update
	exceptionLists []string // names of the shared lists that the exception rules currently use
	// cannotClampMSS is set if the kernel refuses ruleset.ClampMSS.
	cannotClampMSS bool
	// cannotSetSource is set if the kernel refuses ruleset.SourceToServer.
	cannotSetSource bool
	// cannotRejectUnroutable is set if the kernel refuses ruleset.Unroutable, or a reject before the route lookup.
	cannotRejectUnroutable bool
}

// set replaces the Network, and marks the writer dirty only if the new value differs.
func (w *networkWriter) set(n Network) {
	if reflect.DeepEqual(w.current, n) {
		return
	}
	w.current = n
	w.dirty = true
}

// update rewrites the fixed chains and the address and port sets that depend on the Network, if it has changed.
func (w *networkWriter) update() {
	if !w.dirty {
		return
	}
	w.dirty = false
	var own []netip.Prefix
	var mesh, meshes, all []netip.Addr
	var nodes []netip.Prefix
	for _, n := range w.current.Nodes {
		nodes = append(nodes, n.PodCIDRs...)
		meshes = append(meshes, n.MeshIPs...)
		all = append(all, n.AllIPs()...)
		if n.Name == w.current.Node {
			own, mesh = append(own, n.PodCIDRs...), append(mesh, n.MeshIPs...)
		}
	}
	w.putGuardChains(mesh)
	for _, chain := range base.NoConntrackChains(base.KernelFeatures{CanReset: w.current.CanReset}) {
		w.desired.putChain(chain)
	}
	w.desired.fillPrefixSets(ruleset.SetCluster4, ruleset.SetCluster6, slices.Concat(w.current.ReleasedCIDRs, nodes))
	sameNode4, sameNode6 := sameNodeKeys(w.current.icmpErrorSourceRanges())
	w.desired.replaceElements(ruleset.SetSameNode4, sameNode4)
	w.desired.replaceElements(ruleset.SetSameNode6, sameNode6)
	w.desired.fillPrefixSets(ruleset.SetLocalPodCIDRs4, ruleset.SetLocalPodCIDRs6, own)
	w.desired.fillAddressSets(ruleset.SetLocalMeshIPs4, ruleset.SetLocalMeshIPs6, mesh)
	w.desired.fillAddressSets(ruleset.SetAllMeshIPs4, ruleset.SetAllMeshIPs6, meshes)
	w.desired.fillAddressSets(ruleset.SetNodes4, ruleset.SetNodes6, all)
	w.desired.replaceElements(ruleset.SetMeshPorts, w.current.Ports.elementKeys())
	w.desired.replaceElements(ruleset.SetWireGuardPorts, Ports{WireGuard: w.current.Ports.WireGuard}.elementKeys())
	w.desired.fillPrefixSets(ruleset.SetNoMasq4, ruleset.SetNoMasq6, w.current.NoMasquerade)
}

// sameNodeKeys returns set keys for (IP, IP) pairs in which both IPs lie in the same CIDR, and so on the same node.
// Where CIDRs overlap, only the larger is used, because concatenated intervals must not overlap.
func sameNodeKeys(nodes []netip.Prefix) (keys4, keys6 []ruleset.Key) {
	ps := slices.Clone(nodes)
	slices.SortFunc(ps, netip.Prefix.Compare)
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

// elementKeys returns a (protocol, port) set key for each port that is not zero.
func (p Ports) elementKeys() []ruleset.Key {
	var keys []ruleset.Key
	for _, l := range []struct {
		protocol identity.Protocol
		port     uint16
		count    uint16
	}{{identity.UDP, p.Gossip, 1}, {identity.TCP, p.Gossip, 1}, {identity.UDP, p.WireGuard, uint16(len(Devices))}, {identity.UDP, p.Probe, 1}, {identity.UDP, p.Announce, 1}} {
		for n := range l.count {
			if l.port != 0 {
				keys = append(keys, ruleset.ExactKey(ruleset.ProtocolPart(uint8(l.protocol)), ruleset.PortPart(l.port+n, l.port+n)))
			}
		}
	}
	return keys
}

// putGuardChains writes the fixed anti-spoofing and NAT chains, with the rules for the configured Exceptions prepended.
// mesh holds this node's mesh IPs.
func (w *networkWriter) putGuardChains(mesh []netip.Addr) {
	x := exceptionRules{writer: w, rulesByChain: map[string][]ruleset.Rule{}}
	x.putRelayRules()
	// Every packet pays for a rule that precedes the shortcuts, so add other rules after them.
	x.addShortcuts()
	x.putNodeEncryptionRules()
	x.putGatewayChains()
	x.putLaneMarkChains()
	x.putPodRangeSets()
	for _, f := range ipFamilies() {
		x.addNodeTrafficRules(f)
		x.addOwnNodePortRules(f)
		x.addPreviousPluginRules(f)
		x.addDeletedNodeRule(f)
		x.addUnknownNodeRules(f)
		x.addNextPodCIDRRules(f)
		x.addUnassignedIPRules(f)
	}
	for _, chain := range base.GuardAndNATChains(mesh, x.outsideMesh) {
		chain.Rules = append(x.rulesByChain[chain.Name], chain.Rules...)
		w.desired.putChain(chain)
	}
	for _, chain := range base.IngressHookChains(x.deletedNodeRejectRules()) {
		w.desired.putChain(chain)
	}
	for _, name := range w.exceptionLists {
		w.lists.release(name)
	}
	w.exceptionLists = x.listNames
}
