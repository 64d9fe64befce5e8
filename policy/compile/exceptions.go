package compile

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// Exceptions permits traffic that the fixed anti-spoofing and anti-leak chains would otherwise drop: non-pod traffic
// inside the WireGuard mesh, and pod traffic outside it. The zero value adds no rule.
type Exceptions struct {
	// NodeAddresses are this node's IPs if it accepts their traffic from the tunnel, and empty otherwise. The first of
	// each family is the source of the connections that it tunnels to other nodes' IPs.
	NodeAddresses []netip.Addr
	// TargetsBySource maps another of NodeAddresses to the IPs of other nodes for which it is the source instead.
	TargetsBySource map[netip.Addr][]netip.Addr
	// OnlyFromKnownNodes admits traffic from the tunnel to NodeAddresses only from the IPs in NodeTraffic. Replies to
	// any other IP would leave unencrypted, as they would while the table lacks a node that the mesh already has.
	OnlyFromKnownNodes bool
	// FirstPort and LastPort are the source port range for SNAT of connections to other nodes' IPs.
	FirstPort, LastPort uint16
	// FirstPrivilegedPort and LastPrivilegedPort are the SNAT port range for connections from source ports below 1024.
	// Servers such as NFS accept only such source ports.
	FirstPrivilegedPort, LastPrivilegedPort uint16
	// NodeTraffic configures the rules that stop traffic to other nodes' IPs from leaving outside the WireGuard mesh.
	NodeTraffic TunneledNodeTraffic
	// LaneMarks has a packet mark for each of Devices, if another firewall has a strict reverse path check. While
	// other firewalls see a packet, it has the mark of the device on which it arrived.
	LaneMarks [2]uint32
	// Relay is the range of the IPs used by relayed WireGuard packets, which a hub node forwards inside the mesh
	// between peers that cannot reach each other.
	Relay netip.Prefix
	// PreviousInterfaces are the interfaces of the CNI plugin that Kith is replacing. They carry the pod traffic of the
	// nodes that are not migrated yet, which PreviousNodes lists.
	PreviousInterfaces []string
	PreviousNodes      []string
}

// ipFamily holds the packet fields and set names that rules use for one IP family.
type ipFamily struct {
	source, destination, dialed          ruleset.Field
	listNamePrefix, clusterSet, nodesSet string
	isInFamily                           func(netip.Addr) bool

	// names of the sets that exist only with node encryption
	tunneledSet, sameSiteSet, sameSitePodsSet, localNodeIPSet, cleartextSet string
	podTargetSet, dialedPortSet, requestSet                                 string
}

// unspecified returns the family's unspecified address.
func (f ipFamily) unspecified() netip.Addr {
	if f.source == ruleset.IPSource {
		return netip.IPv4Unspecified()
	}
	return netip.IPv6Unspecified()
}

func ipFamilies() []ipFamily {
	return []ipFamily{
		{
			source: ruleset.IPSource, destination: ruleset.IPDestination, dialed: ruleset.OriginalDestination,
			listNamePrefix: ruleset.ListNet4, clusterSet: ruleset.SetCluster4, nodesSet: ruleset.SetNodes4,
			isInFamily:  netip.Addr.Is4,
			tunneledSet: ruleset.SetTunneled4, sameSiteSet: ruleset.SetSameSite4, sameSitePodsSet: ruleset.SetSameSitePods4,
			localNodeIPSet: ruleset.SetLocalNodeIPs4, cleartextSet: ruleset.SetCleartext4,
			podTargetSet: ruleset.SetPodTargets4, dialedPortSet: ruleset.SetDialedPorts4, requestSet: ruleset.SetRequests4,
		},
		{
			source: ruleset.IP6Source, destination: ruleset.IP6Destination, dialed: ruleset.OriginalDestination6,
			listNamePrefix: ruleset.ListNet6, clusterSet: ruleset.SetCluster6, nodesSet: ruleset.SetNodes6,
			isInFamily:  netip.Addr.Is6,
			tunneledSet: ruleset.SetTunneled6, sameSiteSet: ruleset.SetSameSite6, sameSitePodsSet: ruleset.SetSameSitePods6,
			localNodeIPSet: ruleset.SetLocalNodeIPs6, cleartextSet: ruleset.SetCleartext6,
			podTargetSet: ruleset.SetPodTargets6, dialedPortSet: ruleset.SetDialedPorts6, requestSet: ruleset.SetRequests6,
		},
	}
}

// exceptionRules collects the rules to prepend to each fixed chain, and the names of the shared lists (immutable
// interval sets) that those rules refer to.
type exceptionRules struct {
	writer       *networkWriter
	rulesByChain map[string][]ruleset.Rule
	outsideMesh  []ruleset.Rule // see base.GuardAndNATChains
	listNames    []string
}

func (r *exceptionRules) add(chain string, rules ...ruleset.Rule) {
	r.rulesByChain[chain] = append(r.rulesByChain[chain], rules...)
}

// acquirePrefixList takes a reference to a shared list that holds the prefixes of family f, and returns the list's
// name. It returns false if no prefix is of that family.
func (r *exceptionRules) acquirePrefixList(f ipFamily, prefixes []netip.Prefix) (string, bool) {
	var ranges []addrRange
	for _, p := range prefixes {
		if f.isInFamily(p.Addr()) {
			ranges = append(ranges, prefixRange(p))
		}
	}
	if len(ranges) == 0 {
		return "", false
	}
	r.listNames = append(r.listNames, r.writer.lists.acquire(f.listNamePrefix, rangeKeys(ranges), nil))
	return r.listNames[len(r.listNames)-1], true
}

// addNodeTrafficRules adds the rules for encrypted node-to-node traffic. They accept packets from the mesh to this
// node's IPs, and SNAT the packets that this node sends through the mesh to other nodes' IPs, so that the source is the
// node IP, as it would be outside the tunnel. If the source were the mesh IP, a UDP server bound to the wildcard
// address would reply from its own mesh IP, which the client does not expect.
func (r *exceptionRules) addNodeTrafficRules(f ipFamily) {
	e := r.writer.current.Exceptions
	own, ok := r.acquirePrefixList(f, hostPrefixes(e.NodeAddresses))
	if !ok {
		return
	}
	if toOwn := rule.InSet(own, f.destination); !e.OnlyFromKnownNodes {
		r.add(base.ChainFromMesh, rule.Accept(toOwn))
	} else if len(e.NodeTraffic.PodTargets)+len(e.NodeTraffic.Addresses) > 0 {
		for _, senders := range []string{f.podTargetSet, f.tunneledSet, f.clusterSet} {
			r.add(base.ChainFromMesh, rule.Accept(toOwn, rule.InSet(senders, f.source)))
		}
	}
	// Let node IPs reach Kith's own ports through the mesh, as gossip between sites does.
	r.add(base.ChainMeshOnly, rule.New(rule.InSet(f.nodesSet, f.source), ruleset.Verdict{Kind: ruleset.Return}))
	toNode := rule.NotInSet(f.destination, f.clusterSet)
	for _, device := range Devices {
		r.add(base.ChainMeshNAT, rule.New(rule.OutInterface(device), rule.InSet(own, f.source), toNode, ruleset.KeepSource{Field: f.source}))
	}
	for _, source := range e.NodeAddresses {
		if targets, ok := r.acquirePrefixList(f, hostPrefixes(e.TargetsBySource[source])); ok {
			r.addNodeSourceNAT(rule.InSet(targets, f.destination), source)
		}
	}
	r.addNodeSourceNAT(toNode, e.NodeAddresses[slices.IndexFunc(e.NodeAddresses, f.isInFamily)])
}

// addNodeSourceNAT gives the source address to the connections that match toNode and enter the tunnel.
func (r *exceptionRules) addNodeSourceNAT(toNode ruleset.Lookup, address netip.Addr) {
	e := r.writer.current.Exceptions
	withPort := ruleset.SourceNAT{To: address, FirstPort: e.FirstPort, LastPort: e.LastPort}
	withPrivilegedPort := ruleset.SourceNAT{To: address, FirstPort: e.FirstPrivilegedPort, LastPort: e.LastPrivilegedPort}
	privileged := r.matchPortRange(ruleset.SourcePort, 1, 1023, identity.TCP, identity.UDP)
	for _, device := range Devices {
		for _, protocol := range []ruleset.Protocol{{Number: 6}, {Number: 17}} {
			r.add(base.ChainMeshNAT, rule.New(rule.OutInterface(device), toNode, privileged, protocol, withPrivilegedPort), rule.New(rule.OutInterface(device), toNode, protocol, withPort))
		}
		r.add(base.ChainMeshNAT, rule.New(rule.OutInterface(device), toNode, ruleset.SourceNAT{To: address}))
	}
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
	destinations, ok := r.acquirePrefixList(f, pods)
	if !ok {
		return
	}
	sources, _ := r.acquirePrefixList(f, slices.Concat(pods, nodes))
	for _, name := range network.Exceptions.PreviousInterfaces {
		r.add("prerouting", rule.Accept(rule.InSet(sources, f.source), rule.InInterface(name)))
		r.outsideMesh = append(r.outsideMesh, rule.Accept(rule.InSet(destinations, f.destination), rule.OutInterface(name)))
		for _, icmp := range []uint8{1, 58} {
			r.add(base.ChainICMPErrors, rule.Goto(base.ChainMeshICMPErrors, ruleset.Protocol{Number: icmp}, rule.InSet(destinations, f.source), rule.InInterface(name)))
		}
	}
}

// addDeletedNodeRule gives packets for the pod CIDRs of deleted Nodes their own drop cause. The guard would drop them
// too, but its cause means that a route is wrong, and raises an alert.
func (r *exceptionRules) addDeletedNodeRule(f ipFamily) {
	// A new Node's pod CIDR may overlap a deleted one, so only packets that leave outside the mesh may reach the rule.
	if list, ok := r.acquirePrefixList(f, r.writer.current.ReleasedCIDRs); ok {
		r.outsideMesh = append(r.outsideMesh, rule.Drop(base.NodeDeleted, rule.InSet(list, f.destination)))
	}
}

// icmpErrorSourceRanges returns the address ranges that belong to a single node: each node's pod CIDRs and, with node
// encryption, each node IP. An ICMP error from the mesh is accepted only if its sender and an endpoint of the
// connection are in the same range.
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
