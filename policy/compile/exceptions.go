package compile

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// Exceptions configures traffic that the guard chains would otherwise drop: non-pod traffic inside the mesh, and pod
// traffic outside it. The zero value adds no rule.
type Exceptions struct {
	// NodeAddresses are this node's IPs if node encryption is on, and empty otherwise.
	NodeAddresses []netip.Addr
	// FirstPort and LastPort are the source port range for SNAT of connections to other nodes' IPs.
	FirstPort, LastPort uint16
	// FirstPrivilegedPort and LastPrivilegedPort are the SNAT port range for source ports below 1024, which servers
	// such as NFS require.
	FirstPrivilegedPort, LastPrivilegedPort uint16
	// NodeGuard keeps traffic to other nodes' addresses in the mesh.
	NodeGuard NodeGuard
	// Relay contains the addresses of WireGuard packets that hubs forward inside the mesh.
	Relay netip.Prefix
	// PreviousInterfaces belong to another CNI plugin, and carry the traffic of the pods on PreviousNodes.
	PreviousInterfaces []string
	PreviousNodes      []string
}

// ipFamily has the fields and fixed sets of one IP family.
type ipFamily struct {
	source, destination              ruleset.Field
	listPrefix, clusterSet, nodesSet string
	contains                         func(netip.Addr) bool

	tunneledSet, sameSiteSet, localSet, cleartextSet string // sets that exist only with a NodeGuard
}

func ipFamilies() []ipFamily {
	return []ipFamily{
		{
			ruleset.IPSource, ruleset.IPDestination, ruleset.ListNet4, ruleset.SetCluster4, ruleset.SetNodes4, netip.Addr.Is4,
			ruleset.SetTunneled4, ruleset.SetSameSite4, ruleset.SetLocal4, ruleset.SetCleartext4,
		},
		{
			ruleset.IP6Source, ruleset.IP6Destination, ruleset.ListNet6, ruleset.SetCluster6, ruleset.SetNodes6, netip.Addr.Is6,
			ruleset.SetTunneled6, ruleset.SetSameSite6, ruleset.SetLocal6, ruleset.SetCleartext6,
		},
	}
}

// exceptionRules collects the rules to prepend to each fixed chain, and the lists that they use.
type exceptionRules struct {
	writer       *networkWriter
	rulesByChain map[string][]ruleset.Rule
	lists        []string
}

func (r *exceptionRules) add(chain string, rules ...ruleset.Rule) {
	r.rulesByChain[chain] = append(r.rulesByChain[chain], rules...)
}

// prefixList returns the name of a list with those prefixes that are of family f, or false if there are none.
func (r *exceptionRules) prefixList(f ipFamily, prefixes []netip.Prefix) (string, bool) {
	var ranges []addrRange
	for _, p := range prefixes {
		if f.contains(p.Addr()) {
			ranges = append(ranges, prefixRange(p))
		}
	}
	if len(ranges) == 0 {
		return "", false
	}
	r.lists = append(r.lists, r.writer.lists.acquire(f.listPrefix, rangeKeys(ranges), nil))
	return r.lists[len(r.lists)-1], true
}

// addNodeTrafficRules accepts packets from the mesh to this node's IPs. Packets that this node sends through the mesh
// to other nodes' IPs get its node IP as their source, as they would outside the tunnel. If the source were the mesh
// IP, a UDP server bound to the wildcard address would reply from its own mesh IP.
func (r *exceptionRules) addNodeTrafficRules(f ipFamily) {
	e := r.writer.current.Exceptions
	own, ok := r.prefixList(f, hostPrefixes(e.NodeAddresses))
	if !ok {
		return
	}
	r.add(base.ChainFromMesh, rule.Accept(rule.InSet(own, f.destination)))
	// allows gossip between sites
	r.add(base.ChainMeshOnly, rule.New(rule.InSet(f.nodesSet, f.source), ruleset.Verdict{Kind: ruleset.Return}))
	address, toNode := e.NodeAddresses[slices.IndexFunc(e.NodeAddresses, f.contains)], rule.NotInSet(f.destination, f.clusterSet)
	withPort := ruleset.SourceNAT{To: address, FirstPort: e.FirstPort, LastPort: e.LastPort}
	withPrivilegedPort := ruleset.SourceNAT{To: address, FirstPort: e.FirstPrivilegedPort, LastPort: e.LastPrivilegedPort}
	privileged := r.matchPortRange(ruleset.SourcePort, 1, 1023, identity.TCP, identity.UDP)
	for _, device := range Devices {
		r.add(base.ChainMeshNAT, rule.New(rule.OutInterface(device), rule.InSet(own, f.source), toNode, ruleset.KeepSource{Field: f.source}))
		for _, protocol := range []ruleset.Protocol{{Number: 6}, {Number: 17}} {
			r.add(base.ChainMeshNAT, rule.New(rule.OutInterface(device), toNode, privileged, protocol, withPrivilegedPort), rule.New(rule.OutInterface(device), toNode, protocol, withPort))
		}
		r.add(base.ChainMeshNAT, rule.New(rule.OutInterface(device), toNode, ruleset.SourceNAT{To: address}))
	}
}

// addRelayRules accepts packets for relay addresses only if they are WireGuard packets between two relay addresses
// inside the mesh.
func (r *exceptionRules) addRelayRules() {
	prefix := r.writer.current.Exceptions.Relay
	if !prefix.IsValid() {
		return
	}
	set, _ := r.prefixList(ipFamilies()[0], []netip.Prefix{prefix})
	from, toRelay := rule.InSet(set, ruleset.IPSource), rule.InSet(set, ruleset.IPDestination)
	for _, device := range Devices {
		r.add("prerouting", rule.Accept(toRelay, rule.InInterface(device), from, rule.InSet(ruleset.SetTunnels, ruleset.L4Proto, ruleset.DestinationPort)))
		r.add("postrouting", rule.Accept(toRelay, rule.OutInterface(device), from, ruleset.Protocol{Number: 17}))
	}
	// The node's own ICMP errors about relayed packets arrive on the loopback interface.
	r.add("prerouting", rule.Goto(base.ChainFromMesh, toRelay, ruleset.Interface{Field: ruleset.InInterface, Op: ruleset.NotEqual, Name: "lo"}))
	r.add("postrouting", rule.Goto(base.ChainFromMesh, toRelay, ruleset.Interface{Field: ruleset.OutInterface, Op: ruleset.NotEqual, Name: "lo"}))
	r.add(base.ChainMeshNAT, rule.Accept(toRelay))
	r.add(base.ChainMeshOnly, rule.New(from, ruleset.Verdict{Kind: ruleset.Return}))
}

// addPreviousPluginRules accepts pod traffic of nodes that are not migrated yet, on the previous CNI plugin's
// interfaces.
func (r *exceptionRules) addPreviousPluginRules(f ipFamily) {
	network := r.writer.current
	var pods, nodes []netip.Prefix
	for _, n := range network.Nodes {
		if slices.Contains(network.Exceptions.PreviousNodes, n.Name) {
			pods, nodes = append(pods, n.PodCIDRs...), append(nodes, hostPrefixes(n.Addresses)...)
		}
	}
	destinations, ok := r.prefixList(f, pods)
	if !ok {
		return
	}
	sources, _ := r.prefixList(f, slices.Concat(pods, nodes))
	for _, name := range network.Exceptions.PreviousInterfaces {
		r.add("prerouting", rule.Accept(rule.InSet(sources, f.source), rule.InInterface(name)))
		r.add("postrouting", rule.Accept(rule.InSet(destinations, f.destination), rule.OutInterface(name)))
		for _, icmp := range []uint8{1, 58} {
			r.add(base.ChainErrors, rule.Goto(base.ChainMeshErrors, ruleset.Protocol{Number: icmp}, rule.InSet(destinations, f.source), rule.InInterface(name)))
		}
	}
}

// icmpErrorSourceRanges returns the ranges within which a sender in the mesh may report ICMP errors for an endpoint in
// the same range: each node's pod CIDRs and, with node encryption, each node IP.
func (n Network) icmpErrorSourceRanges() []netip.Prefix {
	var out []netip.Prefix
	for _, node := range n.Nodes {
		out = append(out, node.PodCIDRs...)
		if len(n.Exceptions.NodeAddresses) > 0 {
			out = append(out, hostPrefixes(node.Addresses)...)
		}
	}
	return out
}

func hostPrefixes(addresses []netip.Addr) []netip.Prefix {
	out := make([]netip.Prefix, len(addresses))
	for i, a := range addresses {
		out[i] = netip.PrefixFrom(a, a.BitLen())
	}
	return out
}
