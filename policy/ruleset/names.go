package ruleset

import (
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/policy"
)

// The sets whose elements open an attachment. In a transaction their elements come last.
const (
	SetPods4  = "pods4"  // interface . Ethernet source . source
	SetPods6  = "pods6"  // interface . Ethernet source . source
	SetOpened = "opened" // interfaces towards which packets may go
)

// The fixed sets and maps, beside those whose elements open an attachment.
const (
	MapIdentity4  = "identity4" // address : identity, of those that a chain names
	MapIdentity6  = "identity6"
	SetSelf4      = "self4" // a local pod's address . another of the same pod
	SetSelf6      = "self6"
	SetSubjects4  = "subjects4" // subjects of either direction
	SetSubjects6  = "subjects6"
	SetCNPEgress4 = "cnpegress4" // subjects of ClusterNetworkPolicies for what they send, also to their own node
	SetCNPEgress6 = "cnpegress6"
	SetCluster4   = "cluster4" // the pod CIDRs of all nodes, and of those that are gone
	SetCluster6   = "cluster6"
	SetHome4      = "home4" // the pod CIDR of a node . itself
	SetHome6      = "home6"
	SetMeshPorts  = "meshports" // protocol . port where nodes listen for each other
	SetNodes4     = "nodes4"    // addresses of nodes, also in the mesh
	SetNodes6     = "nodes6"
	SetMeshes4    = "meshes4" // nodes' mesh addresses
	SetMeshes6    = "meshes6"
	SetOwn4       = "own4" // the pod CIDRs of this node
	SetOwn6       = "own6"
	SetMesh4      = "mesh4" // this node's own mesh addresses
	SetMesh6      = "mesh6"
	SetTunnels    = "tunnels"       // protocol . port that WireGuard sends from
	SetNoMasq4    = "nomasquerade4" // destinations that see pods under their own addresses
	SetNoMasq6    = "nomasquerade6"
	SetLoopback   = "loopback4"  // of the node, which route_localnet lets in from outside
	SetLinkLocal  = "linklocal6" // link-local and unspecified addresses
)

// The chains and sets of the fast path for established connections. The compiler leaves the chains empty, and the enforcer fills them.
const (
	ChainFastPath     = "fast_path"     // accepts stamped connections
	ChainStampEgress  = "stamp_egress"  // records that the client's policies accept a connection
	ChainStampIngress = "stamp_ingress" // completes the stamp when the server's policies accept it
	SetPerPacket4     = "perpacket4"    // pods with scheduled or FQDN rules, whose connections are never stamped
	SetPerPacket6     = "perpacket6"
)

// The maps from a subject's IP to its entry chain.
const (
	MapEgress4         = "egress4" // all tiers, by the client
	MapEgress6         = "egress6"
	MapIngress4        = "ingress4" // all tiers, by the server
	MapIngress6        = "ingress6"
	MapAdminEgress4    = "adminegress4" // the Admin and Baseline tiers, for connections to the subject's own node
	MapAdminEgress6    = "adminegress6"
	MapAdminUntracked4 = "adminuntracked4" // the same for untracked packets
	MapAdminUntracked6 = "adminuntracked6"
)

// The sets of pod IPs that must reach a verdict in a direction. Each has the same keys as the map of its direction.
const (
	SetIsolatedEgress4  = "isolatedegress4"
	SetIsolatedEgress6  = "isolatedegress6"
	SetIsolatedIngress4 = "isolatedingress4"
	SetIsolatedIngress6 = "isolatedingress6"
)

// The chains that repeat the egress checks for traffic to a local pod. The two base chains are empty while the fast path is active.
const (
	ChainRecheck        = "recheck"
	ChainRecheckForward = "forward_recheck"
	ChainRecheckOutput  = "output_recheck"
)

// The maps that send the first packets of connections to their limits.
const (
	MapOpens4   = "opens4" // by who opens the connection
	MapOpens6   = "opens6"
	MapAnswers4 = "answers4" // by who answers it, where no pod opens it
	MapAnswers6 = "answers6"
)

// The chains that send ICMP errors that a packet was too large to the chain of what is proved, by the address that the packet
// was for. Each size has a set of addresses, named like its chain (Proof.Chain). Earlier releases had verdict maps of these
// names, but an address in a quoted packet needs a "typeof" key, and nft 0.9.8 crashes on a verdict map that has one.
const (
	MapProved4 = "proved4"
	MapProved6 = "proved6"
)

// The sets of identities that a chain may have, by the end of their name. They change with the pods of the cluster, and so
// have no intervals.
const (
	SetAny   = "_any"   // identity, for rules without ports; with a hash of ports behind it, for those of a class
	SetPort  = "_port"  // identity . protocol . port
	SetName4 = "_name4" // address . protocol . port: pods in a block that have a port of a name
	SetName6 = "_name6"
)

// A list is a set of intervals that never changes: its name is a hash of what it holds. What a rule says of addresses
// and ports is in lists, each of which all rules that say the same share. A rule that comes to say something else gets
// another list, which is full before the rule names it: the kernel takes intervals out of a set so slowly that everybody
// who uses nftables waits, and deletes a set at once.
const (
	ListNet4   = "net4_" // addresses
	ListNet6   = "net6_"
	ListBlock4 = "block4_" // address . protocol . port
	ListBlock6 = "block6_"
	ListWays   = "ways_"  // port . protocol : chain
	ListPorts  = "ports_" // port . protocol: the kernel is slow where many elements begin alike
)

// The sets of a domain, by the beginning of their name: the domain itself follows, without the asterisk of a wildcard. Their
// keys are a pod's address and one that a name server answered it. What they hold comes and goes without the compiler: it is
// no part of a ruleset as a value.
const (
	SetDNS4    = "dns4_" // what answers say, as long as they are good
	SetDNS6    = "dns6_"
	SetActive4 = "active4_" // where connections are open; ActiveFor counts from their last packet
	SetActive6 = "active6_"
)

// What sets of domains hold at most, and for how long.
const (
	LearnedSize = 65535
	ActiveFor   = time.Hour
)

// FixedSets are the sets that every ruleset has.
func FixedSets() []SetSpec {
	sets := []SetSpec{
		{Name: SetOpened, Key: []Type{TypeIfName}},
		{Name: SetMeshPorts, Key: []Type{TypeInetProto, TypeInetService}},
		{Name: SetTunnels, Key: []Type{TypeInetProto, TypeInetService}},
		{Name: SetLoopback, Key: []Type{TypeIPv4Addr}, Interval: true},
		{Name: SetLinkLocal, Key: []Type{TypeIPv6Addr}, Interval: true},
	}
	for _, f := range []struct {
		suffix string
		addr   Type
	}{{"4", TypeIPv4Addr}, {"6", TypeIPv6Addr}} {
		one := []Type{f.addr}
		sets = append(sets,
			SetSpec{Name: "identity" + f.suffix, Key: one, Data: TypeClassID},
			SetSpec{Name: "adminegress" + f.suffix, Key: one, Data: TypeVerdict},
			SetSpec{Name: "egress" + f.suffix, Key: one, Data: TypeVerdict},
			SetSpec{Name: "adminuntracked" + f.suffix, Key: one, Data: TypeVerdict},
			SetSpec{Name: "ingress" + f.suffix, Key: one, Data: TypeVerdict},
			SetSpec{Name: "opens" + f.suffix, Key: one, Data: TypeVerdict},
			SetSpec{Name: "answers" + f.suffix, Key: one, Data: TypeVerdict},
			SetSpec{Name: "cnpegress" + f.suffix, Key: one},
			SetSpec{Name: "isolatedegress" + f.suffix, Key: one},
			SetSpec{Name: "isolatedingress" + f.suffix, Key: one},
			SetSpec{Name: "self" + f.suffix, Key: []Type{f.addr, f.addr}},
			SetSpec{Name: "subjects" + f.suffix, Key: one},
			SetSpec{Name: "perpacket" + f.suffix, Key: one},
			SetSpec{Name: "pods" + f.suffix, Key: []Type{TypeIfName, TypeEtherAddr, f.addr}},
			SetSpec{Name: "cluster" + f.suffix, Key: one, Interval: true},
			SetSpec{Name: "home" + f.suffix, Key: []Type{f.addr, f.addr}, Interval: true},
			SetSpec{Name: "own" + f.suffix, Key: one, Interval: true},
			SetSpec{Name: "mesh" + f.suffix, Key: one},
			SetSpec{Name: "meshes" + f.suffix, Key: one},
			SetSpec{Name: "nodes" + f.suffix, Key: one},
			SetSpec{Name: "nomasquerade" + f.suffix, Key: one, Interval: true},
		)
	}
	return sets
}

// SpecOf is the specification of one of our sets by its name.
func SpecOf(name string) SetSpec {
	if spec, ok := learnedSpec(name); ok {
		return spec
	}
	if spec, ok := listSpec(name); ok {
		return spec
	}
	if spec, ok := proofSpec(name); ok {
		return spec
	}
	if n := strings.LastIndexByte(name, '_'); n > 0 {
		return chainSpec(name, name[n:])
	}
	for _, s := range namedSets() {
		if s.Name == name {
			return s
		}
	}
	return SetSpec{Name: name}
}

// chainSpec is the specification of one of a chain's sets by its name and the end of that.
func chainSpec(name, end string) SetSpec {
	s := SetSpec{Name: name, Key: []Type{TypeClassID}}
	switch end {
	case SetPort:
		s.Key = []Type{TypeClassID, TypeInetProto, TypeInetService}
	case SetName4:
		s.Key = []Type{TypeIPv4Addr, TypeInetProto, TypeInetService}
	case SetName6:
		s.Key = []Type{TypeIPv6Addr, TypeInetProto, TypeInetService}
	}
	return s
}

// listSpec is the specification of a list by its name.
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
	case ListWays:
		s.Key, s.Data = []Type{TypeInetService, TypeInetProto}, TypeVerdict
	default:
		return SetSpec{}, false
	}
	return s, true
}

// learnedSpec is the specification of a domain's set by its name.
func learnedSpec(name string) (SetSpec, bool) {
	for i, kind := range domainKinds {
		if strings.HasPrefix(name, kind) {
			t := [...]Type{TypeIPv4Addr, TypeIPv6Addr}[i%2]
			return SetSpec{Name: name, Key: []Type{t, t}, Learned: true}, true
		}
	}
	return SetSpec{}, false
}

// domainKinds are the kinds of sets of a domain, for IPv4 and IPv6 in turn.
var domainKinds = [...]string{SetDNS4, SetDNS6, SetActive4, SetActive6}

// DomainSet is the name of a domain's set of a kind.
func DomainSet(kind string, d policy.Domain) string { return kind + strings.TrimPrefix(string(d), "*") }

// DomainSets are the names of all sets of a domain.
func DomainSets(d policy.Domain) []string {
	var out []string
	for _, kind := range domainKinds {
		out = append(out, DomainSet(kind, d))
	}
	return out
}

// titles begin the names of the chains of a tier for a direction, and so those of their sets.
var titles = [...][2]string{
	policy.NetworkPolicy: {policy.Ingress: "in_", policy.Egress: "eg_"},
	policy.Admin:         {policy.Ingress: "admin_in_", policy.Egress: "admin_eg_"},
	policy.Baseline:      {policy.Ingress: "baseline_in_", policy.Egress: "baseline_eg_"},
}

// actions stand in the names of sets behind the chain.
var actions = [...]string{policy.Accept: "_accept_", policy.Deny: "_deny_", policy.Pass: "_pass_"}

// ChainName is the name of a chain of a tier for a direction, by a hash of what it stands for.
func ChainName(t policy.Tier, d policy.Direction, hash string) string { return titles[t][d] + hash }

// DeciderOf returns whose policies' chain has a name, or that of a part of it. The fixed chains have no such names.
func DeciderOf(chain string) (t policy.Tier, d policy.Direction, ok bool) {
	for tier, of := range titles {
		for direction, title := range of {
			if strings.HasPrefix(chain, title) {
				return policy.Tier(tier), policy.Direction(direction), true
			}
		}
	}
	return 0, 0, false
}

// PrefixOfSets begins the names of the sets that a chain has for rules of one action, by a hash of what these say.
func PrefixOfSets(chain string, a policy.Action, hash string) string {
	return chain + actions[a] + hash
}

// Opens says that the element opens an attachment: what denies must be in the kernel before.
func (c ElementChange) Opens() bool {
	return c.Set == SetPods4 || c.Set == SetPods6 || c.Set == SetOpened
}

// Listed says that the element is of a list: whatever rule names the list means this element.
func (c ElementChange) Listed() bool {
	for _, kind := range [...]string{ListNet4, ListNet6, ListBlock4, ListBlock6, ListPorts, ListWays} {
		if strings.HasPrefix(c.Set, kind) {
			return true
		}
	}
	return false
}

// Restrains says that the element is of a set whose rules deny, or pass to those who may: it must be in the kernel before
// what it is about, and go after it.
func (c ElementChange) Restrains() bool {
	return strings.Contains(c.Set, actions[policy.Deny]) || strings.Contains(c.Set, actions[policy.Pass])
}

// Decides says that the set is one chain's, whose rules accept or deny what is in it: they never pass it on.
func (s SetSpec) Decides() bool {
	if strings.Contains(s.Name, actions[policy.Pass]) {
		return false
	}
	return slices.ContainsFunc(titles[:], func(of [2]string) bool {
		return strings.HasPrefix(s.Name, of[policy.Ingress]) || strings.HasPrefix(s.Name, of[policy.Egress])
	})
}

// Counted is packets that a rule has counted: most rules that count drop.
type Counted struct {
	Chain string
	// Sets are those that the rule looks at, in the order in which it does.
	Sets    []string
	Packets uint64
}
