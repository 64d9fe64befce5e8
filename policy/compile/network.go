package compile

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/ruleset"
)

// putFixedObjects adds the sets and chains that every ruleset has.
func (w *desiredRuleset) putFixedObjects() {
	for _, s := range ruleset.FixedSets() {
		w.putSet(s)
	}
	for _, c := range base.Chains() {
		w.putChain(c)
	}
	w.putElement(ruleset.SetLoopback, ruleset.IntervalKey(prefixRange(netip.MustParsePrefix("127.0.0.0/8")).keyPart()), ruleset.Value{})
	w.putElement(ruleset.SetLinkLocal, ruleset.IntervalKey(prefixRange(netip.MustParsePrefix("fe80::/10")).keyPart()), ruleset.Value{})
	w.putElement(ruleset.SetLinkLocal, ruleset.IntervalKey(ruleset.AddrPart(netip.IPv6Unspecified())), ruleset.Value{})
}

// applyNetwork updates the fixed chains and the address and port sets that depend on the Network.
func (c *Compiler) applyNetwork() {
	var own []netip.Prefix
	var mesh, meshes, all []netip.Addr
	var nodes []netip.Prefix
	for _, n := range c.network.Nodes {
		nodes = append(nodes, n.PodCIDRs...)
		meshes = append(meshes, n.Mesh...)
		all = append(all, n.All()...)
		if n.Name == c.network.Node {
			own, mesh = append(own, n.PodCIDRs...), append(mesh, n.Mesh...)
		}
	}
	c.putGuardChains(mesh)
	for _, chain := range base.NoConnectionChains(base.KernelFeatures{Resets: c.network.Resets}) {
		c.desired.putChain(chain)
	}
	c.fillPrefixSets(ruleset.SetCluster4, ruleset.SetCluster6, slices.Concat(c.network.Vacated, nodes))
	home4, home6 := sameNodeKeys(c.network.icmpErrorSourceRanges())
	c.desired.replaceElements(ruleset.SetHome4, home4)
	c.desired.replaceElements(ruleset.SetHome6, home6)
	c.fillPrefixSets(ruleset.SetOwn4, ruleset.SetOwn6, own)
	c.fillAddressSets(ruleset.SetMesh4, ruleset.SetMesh6, mesh)
	c.fillAddressSets(ruleset.SetMeshes4, ruleset.SetMeshes6, meshes)
	c.fillAddressSets(ruleset.SetNodes4, ruleset.SetNodes6, all)
	c.desired.replaceElements(ruleset.SetMeshPorts, c.network.Ports.setKeys())
	c.desired.replaceElements(ruleset.SetTunnels, Ports{WireGuard: c.network.Ports.WireGuard}.setKeys())
	c.fillPrefixSets(ruleset.SetNoMasq4, ruleset.SetNoMasq6, c.network.NoMasquerade)
}

func (c *Compiler) fillPrefixSets(set4, set6 string, ps []netip.Prefix) {
	var four, six []addrRange
	for _, p := range ps {
		if p.Addr().Is4() {
			four = append(four, prefixRange(p))
		} else {
			six = append(six, prefixRange(p))
		}
	}
	c.desired.replaceElements(set4, rangeKeys(four))
	c.desired.replaceElements(set6, rangeKeys(six))
}

func (c *Compiler) fillAddressSets(set4, set6 string, addrs []netip.Addr) {
	keys := map[string][]ruleset.Key{set4: nil, set6: nil}
	for _, addr := range addrs {
		set := byFamily(addr, set4, set6)
		keys[set] = append(keys[set], ruleset.ExactKey(ruleset.AddrPart(addr)))
	}
	c.desired.replaceElements(set4, keys[set4])
	c.desired.replaceElements(set6, keys[set6])
}

func rangeKeys(rs []addrRange) []ruleset.Key {
	var keys []ruleset.Key
	for _, r := range mergeRanges(rs) {
		keys = append(keys, ruleset.IntervalKey(r.keyPart()))
	}
	return keys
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

// Reserved returns a function that reports whether the current ruleset exempts a destination from DNAT. Any goroutine
// may call it.
func (c *Compiler) Reserved() func(protocol uint8, destination netip.AddrPort) bool {
	ports, nodes := c.network.Ports.setKeys(), c.network.Nodes
	return func(protocol uint8, to netip.AddrPort) bool {
		return slices.Contains(ports, ruleset.ExactKey(ruleset.ProtocolPart(protocol), ruleset.PortPart(to.Port(), to.Port()))) &&
			slices.ContainsFunc(nodes, func(n policy.Node) bool { return slices.Contains(n.All(), to.Addr()) })
	}
}

// setKeys returns a protocol and port key for each port in use.
func (p Ports) setKeys() []ruleset.Key {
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
