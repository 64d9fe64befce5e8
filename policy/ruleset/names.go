package ruleset

import (
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/policy"
)

// The sets whose elements unblock a pod's interface. A transaction adds these elements last, after the pod's policies.
const (
	SetPods4     = "pods4"  // allowed (host veth, source MAC, source IP) tuples of local pods
	SetPods6     = "pods6"  // like SetPods4, for IPv6
	SetUnblocked = "opened" // host veths on which packets may be delivered
)

// The other sets and maps that every ruleset has. The suffix 4 or 6 is the IP family.
const (
	MapIdentity4      = "identity4" // pod IP : identity number, for the identities that rules select
	MapIdentity6      = "identity6"
	SetSamePod4       = "self4" // pairs of IPs that belong to the same local pod
	SetSamePod6       = "self6"
	SetSubjects4      = "subjects4" // local pods that a policy selects, in either direction
	SetSubjects6      = "subjects6"
	SetCluster4       = "cluster4" // pod CIDRs of all nodes, including recently deleted ones
	SetCluster6       = "cluster6"
	SetSameNode4      = "home4" // pairs of IPs in the pod CIDR of the same node
	SetSameNode6      = "home6"
	SetMeshPorts      = "meshports" // protocol . port of Kith's node-to-node traffic
	SetDNSPorts       = "dnsports"  // protocol . port of DNS
	SetNodes4         = "nodes4"    // all IPs of all nodes, including mesh IPs
	SetNodes6         = "nodes6"
	SetAllMeshIPs4    = "meshes4" // mesh IPs of all nodes
	SetAllMeshIPs6    = "meshes6"
	SetLocalPodCIDRs4 = "own4" // pod CIDRs of this node
	SetLocalPodCIDRs6 = "own6"
	SetLocalMeshIPs4  = "mesh4" // mesh IPs of this node
	SetLocalMeshIPs6  = "mesh6"
	SetWireGuardPorts = "tunnels"       // protocol . port of the WireGuard devices
	SetNoMasq4        = "nomasquerade4" // external destinations that pods reach without SNAT
	SetNoMasq6        = "nomasquerade6"
	SetLoopback       = "loopback4"  // 127.0.0.0/8, which route_localnet makes reachable from other interfaces
	SetLinkLocal      = "linklocal6" // IPv6 link-local addresses and the unspecified address
)

// The chains and sets of the fast path for established connections. The compiler leaves the chains empty, and the
// enforcer fills them.
const (
	// accepts connections whose conntrack mark shows that policies already allowed them
	ChainFastPath = "fast_path"
	// records in the conntrack mark that the client's egress policies accept a connection
	ChainMarkEgress = "stamp_egress"
	// records in the conntrack mark that the server's ingress policies accept it too
	ChainMarkIngress = "stamp_ingress"
	SetPerPacket4    = "perpacket4" // IPs of pods that cannot use the fast path, because of scheduled or FQDN rules
	SetPerPacket6    = "perpacket6"
)

// The verdict maps from the IP of a local pod to the entry chain of its policies.
const (
	MapEgress4    = "egress4" // all egress tiers, keyed by client IP
	MapEgress6    = "egress6"
	MapIngress4   = "ingress4" // all ingress tiers, keyed by server IP
	MapIngress6   = "ingress6"
	MapUntracked4 = "untracked4" // like MapEgress4, for untracked packets and redirected DNS to the pod's own node
	MapUntracked6 = "untracked6"
)

// The sets of local pod IPs that a policy selects. Their packets are dropped unless a policy chain gives a verdict.
// Each set has the same keys as the verdict map of its direction.
const (
	SetIsolatedEgress4  = "isolatedegress4"
	SetIsolatedEgress6  = "isolatedegress6"
	SetIsolatedIngress4 = "isolatedingress4"
	SetIsolatedIngress6 = "isolatedingress6"
)

// The chains that repeat the egress checks for traffic to a local pod, so that a packet in flight during a commit
// cannot combine the old egress rules with the new ingress rules. The two base chains are empty while the fast path is
// active.
const (
	ChainRecheck        = "recheck"
	ChainRecheckForward = "forward_recheck"
	ChainRecheckOutput  = "output_recheck"
)

// The verdict maps that limit the rate of new connections. Each maps an IP to a rate-limiting chain, to which the first
// packet of a connection jumps.
const (
	MapClientLimits4 = "opens4" // keyed by client IP
	MapClientLimits6 = "opens6"
	MapServerLimits4 = "answers4" // keyed by server IP; limits connections to that server from non-pod clients
	MapServerLimits6 = "answers6"
)

// The chains that check ICMP "too big" errors against the confirmed path MTU of the quoted packet's destination. Each
// MTU has a set of IPs and a chain, both named by ConfirmedMTU.Chain.
//
// These are chains and not verdict maps, because such a map needs a "typeof" key, on
// which nft 0.9.8 crashes. A table found at startup may still have verdict maps with these names.
const (
	ChainConfirmedMTU4 = "proved4"
	ChainConfirmedMTU6 = "proved6"
)

// Name suffixes of a policy chain's sets of selected pods. Their elements change as pods come and go, so they are not
// interval sets.
const (
	// keyed by identity, for rules without ports; the sets of port classes append a hash of the ports
	SuffixAnyPort    = "_any"
	SuffixPort       = "_port"  // identity . protocol . port
	SuffixNamedPort4 = "_name4" // IP . protocol . port, for named ports of pods in an ipBlock
	SuffixNamedPort6 = "_name6"
)

// Name prefixes of lists. A list is an immutable interval set whose name ends in a hash of its elements. Lists hold the
// CIDRs and ports of policy rules, and rules with equal values share one. When a rule changes, a new list is filled
// before the rule refers to it, and the old one is deleted. The reason is that the kernel deletes a whole set quickly,
// but removes interval elements so slowly that it blocks all other users of nftables.
const (
	ListNet4 = "net4_" // IP ranges
	ListNet6 = "net6_"
	// IP range . protocol . single port. The kernel stores each range as prefixes. If a later field of a set has more
	// prefixes than the first, many kernels match keys that are not in the set, and refuse new elements as duplicates
	// (CVE-2024-57947 in nft_set_pipapo.c; fixed by Linux commit 791a615b7ad2, and for AVX2 by ea77c397bff8). In every
	// concatenated interval set, all fields but the first must therefore be a single value or prefix.
	ListBlock4       = "block4_"
	ListBlock6       = "block6_"
	ListPortDispatch = "ways_" // port range . protocol : jump to a port dispatch chain
	// port range . protocol; the port is first because the kernel is slow if many keys share a prefix
	ListPorts = "ports_"
)

// Name prefixes of the dynamic sets of an FQDN rule. The domain follows, without the asterisk of a wildcard, and after
// "NAMESPACE/" for a NetworkPolicy. The keys are a pod's IP and an IP that DNS returned to that pod. The elements are
// added at run time and are not part of a Ruleset.
const (
	SetDNS4    = "dns4_" // IPs learned from DNS responses; an element expires with the DNS record's TTL
	SetDNS6    = "dns6_"
	SetActive4 = "active4_" // IPs with open connections, until DynamicSetTimeout after the last packet or renewal
	SetActive6 = "active6_"
)

// The maximum number of elements in a dynamic set, and their default timeout.
const (
	DynamicSetSize    = 65535
	DynamicSetTimeout = time.Hour
)

// FixedSets returns the sets and maps that every ruleset has.
func FixedSets() []SetSpec {
	sets := []SetSpec{
		{Name: SetUnblocked, Key: []Type{TypeIfName}},
		{Name: SetMeshPorts, Key: []Type{TypeInetProto, TypeInetService}},
		{Name: SetDNSPorts, Key: []Type{TypeInetProto, TypeInetService}},
		{Name: SetWireGuardPorts, Key: []Type{TypeInetProto, TypeInetService}},
		{Name: SetLoopback, Key: []Type{TypeIPv4Addr}, Interval: true},
		{Name: SetLinkLocal, Key: []Type{TypeIPv6Addr}, Interval: true},
	}
	for _, f := range []struct {
		suffix   string
		addrType Type
	}{{"4", TypeIPv4Addr}, {"6", TypeIPv6Addr}} {
		one := []Type{f.addrType}
		sets = append(sets,
			SetSpec{Name: "identity" + f.suffix, Key: one, Data: TypeClassID},
			SetSpec{Name: "egress" + f.suffix, Key: one, Data: TypeVerdict},
			SetSpec{Name: "untracked" + f.suffix, Key: one, Data: TypeVerdict},
			SetSpec{Name: "ingress" + f.suffix, Key: one, Data: TypeVerdict},
			SetSpec{Name: "opens" + f.suffix, Key: one, Data: TypeVerdict},
			SetSpec{Name: "answers" + f.suffix, Key: one, Data: TypeVerdict},
			SetSpec{Name: "isolatedegress" + f.suffix, Key: one},
			SetSpec{Name: "isolatedingress" + f.suffix, Key: one},
			SetSpec{Name: "self" + f.suffix, Key: []Type{f.addrType, f.addrType}},
			SetSpec{Name: "subjects" + f.suffix, Key: one},
			SetSpec{Name: "perpacket" + f.suffix, Key: one},
			SetSpec{Name: "pods" + f.suffix, Key: []Type{TypeIfName, TypeEtherAddr, f.addrType}},
			SetSpec{Name: "cluster" + f.suffix, Key: one, Interval: true},
			SetSpec{Name: "home" + f.suffix, Key: []Type{f.addrType, f.addrType}, Interval: true},
			SetSpec{Name: "own" + f.suffix, Key: one, Interval: true},
			SetSpec{Name: "mesh" + f.suffix, Key: one},
			SetSpec{Name: "meshes" + f.suffix, Key: one},
			SetSpec{Name: "nodes" + f.suffix, Key: one},
			SetSpec{Name: "nomasquerade" + f.suffix, Key: one, Interval: true},
		)
	}
	return sets
}

// SpecOf returns the type and flags of one of Kith's sets, derived from its name.
func SpecOf(name string) SetSpec {
	if spec, ok := dynamicDomainSetSpec(name); ok {
		return spec
	}
	if IsGatewayPodSet(name) {
		return gatewayPodSetSpec(name)
	}
	if spec, ok := listSpec(name); ok {
		return spec
	}
	if spec, ok := pathMTUSetSpec(name); ok {
		return spec
	}
	if n := strings.LastIndexByte(name, '_'); n > 0 {
		return policySetSpec(name, name[n:])
	}
	for _, s := range constantNamedSets() {
		if s.Name == name {
			return s
		}
	}
	return SetSpec{Name: name}
}

// policySetSpec returns the type of a policy chain's set, given its name and the suffix of that name.
func policySetSpec(name, suffix string) SetSpec {
	s := SetSpec{Name: name, Key: []Type{TypeClassID}}
	switch suffix {
	case SuffixPort:
		s.Key = []Type{TypeClassID, TypeInetProto, TypeInetService}
	case SuffixNamedPort4:
		s.Key = []Type{TypeIPv4Addr, TypeInetProto, TypeInetService}
	case SuffixNamedPort6:
		s.Key = []Type{TypeIPv6Addr, TypeInetProto, TypeInetService}
	}
	return s
}

// listSpec returns the type of an immutable list, or false if name has none of the List prefixes.
func listSpec(name string) (SetSpec, bool) {
	s := SetSpec{Name: name, Interval: true}
	kind, _, _ := strings.Cut(name, "_")
	switch kind + "_" {
	case ListNet4:
		s.Key = []Type{TypeIPv4Addr}
	case ListNet6:
		s.Key = []Type{TypeIPv6Addr}
	case ListBlock4:
		s.Key = []Type{TypeIPv4Addr, TypeInetProto, TypeInetService}
	case ListBlock6:
		s.Key = []Type{TypeIPv6Addr, TypeInetProto, TypeInetService}
	case ListPorts:
		s.Key = []Type{TypeInetService, TypeInetProto}
	case ListPortDispatch:
		s.Key, s.Data = []Type{TypeInetService, TypeInetProto}, TypeVerdict
	default:
		return SetSpec{}, false
	}
	return s, true
}

// dynamicDomainSetSpec returns the type of an FQDN rule's dynamic set, or false if name is not the name of such a set.
func dynamicDomainSetSpec(name string) (SetSpec, bool) {
	for i, kind := range domainSetPrefixes {
		if strings.HasPrefix(name, kind) {
			t := [...]Type{TypeIPv4Addr, TypeIPv6Addr}[i%2]
			return SetSpec{Name: name, Key: []Type{t, t}, Dynamic: true}, true
		}
	}
	return SetSpec{}, false
}

// domainSetPrefixes are the name prefixes of a domain's sets. IPv4 and IPv6 alternate.
var domainSetPrefixes = [...]string{SetDNS4, SetDNS6, SetActive4, SetActive6}

// DomainSet returns the name of one of a domain's sets. kind is a prefix such as SetDNS4.
func DomainSet(kind string, d policy.Domain) string { return kind + strings.TrimPrefix(string(d), "*") }

// chainPrefixes holds the name prefix of policy chains and their sets, by tier and direction.
var chainPrefixes = [...][2]string{
	policy.NetworkPolicy: {policy.Ingress: "in_", policy.Egress: "eg_"},
	policy.Admin:         {policy.Ingress: "admin_in_", policy.Egress: "admin_eg_"},
	policy.Baseline:      {policy.Ingress: "baseline_in_", policy.Egress: "baseline_eg_"},
}

// actionInfixes holds, by action, the text that follows the chain name in the name of a ClusterNetworkPolicy set.
var actionInfixes = [...]string{policy.Accept: "_accept_", policy.Deny: "_deny_", policy.Pass: "_pass_"}

// FirstPassMarker precedes the hash in the name of a policy chain that evaluates pending labels.
const FirstPassMarker = "newest"

// ChainName returns the name of a policy chain: the prefix for its tier and direction, followed by hash.
func ChainName(t policy.Tier, d policy.Direction, hash string) string {
	return chainPrefixes[t][d] + hash
}

// ParseChainName returns the tier and direction that the name of a policy chain, or of one of its sets or subchains,
// encodes. It returns false for other names.
func ParseChainName(chain string) (t policy.Tier, d policy.Direction, ok bool) {
	for tier, prefixes := range chainPrefixes {
		for direction, prefix := range prefixes {
			if strings.HasPrefix(chain, prefix) {
				return policy.Tier(tier), policy.Direction(direction), true
			}
		}
	}
	return 0, 0, false
}

// GroupSetPrefix returns the name prefix of the sets that a policy chain uses for a group of rules with one action.
// hash identifies the rules.
func GroupSetPrefix(chain string, a policy.Action, hash string) string {
	return chain + actionInfixes[a] + hash
}

// UnblocksPod reports whether the element belongs to one of the sets that list the pods whose traffic may pass. A new
// pod's traffic is dropped until its elements are in these sets, so the pod's policies must be in the kernel before the
// elements are added.
func (c ElementChange) UnblocksPod() bool {
	return c.Set == SetPods4 || c.Set == SetPods6 || c.Set == SetUnblocked
}

// InImmutableList reports whether the element belongs to an immutable list, which must be complete before any rule uses
// it.
func (c ElementChange) InImmutableList() bool {
	kinds := []string{ListNet4, ListNet6, ListBlock4, ListBlock6, ListPorts, ListPortDispatch}
	return slices.ContainsFunc(kinds, func(kind string) bool { return strings.HasPrefix(c.Set, kind) })
}

// InDenyOrPassSet reports whether the element belongs to a set of Deny or Pass rules. Such an element must be added
// before the traffic that it restricts becomes possible, and deleted afterward.
func (c ElementChange) InDenyOrPassSet() bool {
	return strings.Contains(c.Set, actionInfixes[policy.Deny]) || strings.Contains(c.Set, actionInfixes[policy.Pass])
}

// RuleCounter is the packet counter of one rule. Most rules with a counter are drop rules.
type RuleCounter struct {
	Chain string
	// Sets are the sets that the rule looks up, in order.
	Sets    []string
	Packets uint64
}
