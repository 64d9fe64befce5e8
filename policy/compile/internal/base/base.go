package base

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/internal/fastpath"
	"github.com/kithnet/kith/policy/ruleset"
)

// VethPrefix is the name prefix of the host end of every pod's veth pair.
const VethPrefix = cni.HostVethPrefix

// Devices are the names of the two WireGuard devices.
var Devices = [...]string{"kith0", "kith1"}

// Names of fixed chains.
const (
	ChainEgressAccept       = "allowed"      // final accept for packets that the egress policies allow
	ChainIngressAccept      = "admitted"     // final accept for packets that the ingress policies allow
	ChainFirstPassAccept    = "newest_allow" // flags a packet that pending labels allow, and returns
	chainEgressDispatch     = "senders"      // dispatches forwarded packets to the client's egress policies
	chainIngressDispatch    = "receivers"    // dispatches forwarded packets to the server's ingress policies
	chainPodHostTraffic     = "own_node"     // traffic between this node and its pods
	chainHostNoConntrack    = "unjudged"     // invalid or untracked packets between this node and its pods
	chainForwardNoConntrack = "closed"       // invalid or untracked packets that are forwarded
	chainForwardLostTCP     = "lost"         // forwarded TCP segments of connections that conntrack has lost
	chainHostLostTCP        = "lost_own"     // TCP segments between this node and its pods whose conntrack entry was lost
	chainFromPod            = "from_pod"     // anti-spoofing checks for packets from a pod's veth
	ChainFromMesh           = "from_mesh"    // packets from the WireGuard devices
	ChainToPod              = "to_pod"       // drops packets for a pod's veth that is still or again blocked
	chainClampMSS           = "clamp_mss"    // lowers the MSS of TCP handshakes to fit the route
	chainDontFragment       = "set_df"       // sets the Don't Fragment flag on path MTU probes
	ChainMeshNAT            = "mesh_nat"     // chooses the source IP of packets that enter the tunnel
)

// The ICMPv6 types that rules match on.
const (
	icmp6TooBig                = 2
	ICMP6RouterAdvertisement   = 134
	icmp6NeighborSolicitation  = 135
	icmp6NeighborAdvertisement = 136
	ICMP6Redirect              = 137
)

// Hook priorities of the base chains. The anti-spoofing chain runs before conntrack, and the anti-leak chain after NAT.
//
// To change a chain's priority, rename the chain too. Otherwise an upgrade must replace the whole table, which loses
// the addresses learned from DNS.
const (
	priorityBeforeDefrag = -450 // before the kernel reassembles fragments, at -400
	priorityRaw          = -300
	// before other tables' DNAT (-100), but after conntrack (-200), as NAT chains must be
	priorityBeforeDNAT      = -190
	priorityFilter          = 0
	priorityIngressPolicies = 1
	prioritySourceNAT       = 99  // before other tables' SNAT at 100; a tie would depend on registration order
	priorityMasquerade      = 140 // after administrators' SNAT rules: iptables has them at 100, firewalld at 110
	priorityLast            = 150
)

// Chains returns all fixed chains in their initial form, before the node's addresses and the kernel's features are
// known. The fast path starts suspended, so policies evaluate every packet until the enforcer enables it.
func Chains() []ruleset.Chain {
	return slices.Concat(
		GuardAndNATChains(nil, nil), PolicyPathChains(), IngressHookChains(nil), NoConntrackChains(KernelFeatures{}),
		dispatchChains(), fastpath.Mask(0).Chains(fastpath.Suspended),
		[]ruleset.Chain{
			untrackedChain(), fragmentedProbeChain(), masqueradeChain(), rule.RegularChain(ChainRateLimits, nil),
			rule.RegularChain(ruleset.ChainConfirmedMTU4, nil), rule.RegularChain(ruleset.ChainConfirmedMTU6, nil),
		},
	)
}

// GuardAndNATChains returns the anti-spoofing, anti-leak and NAT chains: the fixed chains to which the compiler
// may prepend configured exceptions. mesh holds this node's mesh IPs. The rules in outsideMesh see the packets that
// leave the node outside the mesh and that no shortcut has accepted, before the guard drops pod traffic among them.
func GuardAndNATChains(mesh []netip.Addr, outsideMesh []ruleset.Rule) []ruleset.Chain {
	return slices.Concat(guardChains(outsideMesh), meshPortChains(), reservedPortChains(), icmpErrorChains(), []ruleset.Chain{meshNATChain(mesh)})
}

// PolicyPathChains returns the fixed chains that lead routed, local and IPVS traffic to the policies. They are the only
// ones with expressions that a kernel may not support.
func PolicyPathChains() []ruleset.Chain { return slices.Concat(enforcementChains(), ipvsChains()) }

// perMeshDevice returns one rule for each WireGuard device.
func perMeshDevice(build func(device string) ruleset.Rule) []ruleset.Rule {
	var rules []ruleset.Rule
	for _, device := range Devices {
		rules = append(rules, build(device))
	}
	return rules
}
