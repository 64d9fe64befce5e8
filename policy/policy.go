// Package policy defines the network policy model and its reference evaluator.
//
// The input is a Cluster: a snapshot of pods, namespaces, nodes, NetworkPolicies and ClusterNetworkPolicies. Decide
// returns the verdict for a Flow and the reason. The kernel rules from policy/compile must always agree with it.
//
// The API gives empty lists special meanings, which the model makes explicit: a zero Rule, Peer or Port matches
// nothing, and matching everything takes AllPeers, AllPorts or a selector.
//
// Out of scope: translating API objects (policy/kube) and generating kernel rules (policy/compile).
package policy

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
)

// ErrWatchBehind means that the API server has a policy that the agent's watch did not deliver in time.
var ErrWatchBehind = errors.New("the watch is behind")

// Name identifies a policy. Namespace is empty for a ClusterNetworkPolicy.
type Name struct{ Namespace, Name string }

// String returns "namespace/name", or only the name if there is no namespace.
func (n Name) String() string {
	if n.Namespace == "" {
		return n.Name
	}
	return n.Namespace + "/" + n.Name
}

// Policy is a NetworkPolicy or a ClusterNetworkPolicy, depending on Tier. It applies to the pods that it selects (its
// subjects) in each direction whose rules are not nil. A NetworkPolicy isolates its subjects, so traffic that no rule
// accepts is denied. A ClusterNetworkPolicy has no effect on traffic that none of its rules matches.
type Policy struct {
	Tier            Tier
	Priority        int32 // order within the Admin or Baseline tier; lower values are evaluated first
	Namespace, Name string
	// selects the subjects' namespaces in the Admin and Baseline tiers, where Namespace is empty
	Namespaces      labels.Selector
	Subject         labels.Selector // selects the subjects by pod label
	Ingress, Egress *Rules
	Mode            Mode
	Window          EnforcementWindow
	OnTrial         bool      // kith policy apply has set Window
	Created         time.Time // creation time of a NetworkPolicy; zero if it is not in a cluster yet
}

// Key returns the policy's namespace and name.
func (p Policy) Key() Name { return Name{p.Namespace, p.Name} }

// Selects reports whether p applies to a pod with the given namespace, namespace labels and pod labels.
func (p Policy) Selects(namespace string, namespaceLabels, pod labels.Labels) bool {
	if p.Tier == NetworkPolicy {
		return p.Namespace == namespace && selectorMatches(p.Subject, pod)
	}
	return selectorMatches(p.Namespaces, namespaceLabels) && selectorMatches(p.Subject, pod)
}

// Compare sorts policies in evaluation order: by tier, priority, namespace and name. The API leaves the order of equal
// priorities to the implementation; sorting by name makes it the same on every node.
func (p Policy) Compare(q Policy) int {
	return cmp.Or(
		cmp.Compare(p.Tier.evaluationOrder(), q.Tier.evaluationOrder()), cmp.Compare(p.Priority, q.Priority),
		strings.Compare(p.Namespace, q.Namespace), strings.Compare(p.Name, q.Name),
	)
}

// Tier is a stage of policy evaluation. Every policy belongs to one tier.
type Tier uint8

// The tiers. The evaluation order is Admin, NetworkPolicy, Baseline.
const (
	NetworkPolicy Tier = iota
	Admin
	Baseline
)

// String returns the tier's name in the API.
func (t Tier) String() string { return [...]string{"NetworkPolicy", "Admin", "Baseline"}[t] }

func (t Tier) evaluationOrder() int { return [...]int{1, 0, 2}[t] }

// RulesFor returns the policy's rules for direction d, or nil if the policy does not apply to that direction.
func (p Policy) RulesFor(d Direction) *Rules {
	if d == Egress {
		return p.Egress
	}
	return p.Ingress
}

// AllRules returns the policy's ingress rules, followed by its egress rules.
func (p Policy) AllRules() (all Rules) {
	for _, rules := range []*Rules{p.Ingress, p.Egress} {
		if rules != nil {
			all = append(all, *rules...)
		}
	}
	return all
}

// AllPeers returns the peers of all of the policy's rules.
func (p Policy) AllPeers() (all []Peer) {
	for _, rule := range p.AllRules() {
		all = append(all, rule.Peers...)
	}
	return all
}

// HasSameNamespacePeer reports whether p is a ClusterNetworkPolicy with a peer in the subject's namespace in direction
// d. The pods that such a peer selects differ between the policy's subjects.
func (p Policy) HasSameNamespacePeer(d Direction) bool {
	if p.Tier == NetworkPolicy || p.RulesFor(d) == nil {
		return false
	}
	return slices.ContainsFunc(*p.RulesFor(d), func(r Rule) bool {
		return slices.ContainsFunc(r.Peers, func(peer Peer) bool { return peer.OwnNamespace })
	})
}

// Direction is the side of a connection on which a policy is evaluated: the destination (Ingress) or the source
// (Egress).
type Direction uint8

// The traffic directions, relative to the pod that a policy selects.
const (
	Ingress Direction = iota
	Egress
)

// String returns "ingress" or "egress".
func (d Direction) String() string {
	if d == Egress {
		return "egress"
	}
	return "ingress"
}

// Opposite returns the direction that applies at the other end of a connection.
func (d Direction) Opposite() Direction {
	if d == Egress {
		return Ingress
	}
	return Egress
}

// Action is what a rule does with matching traffic. NetworkPolicy rules always Accept.
type Action uint8

// The rule actions. Accept and Deny are final for their direction. Pass skips to the next tier.
const (
	Accept Action = iota
	Deny
	Pass
)

// String returns the action's name in the API.
func (a Action) String() string { return [...]string{"Accept", "Deny", "Pass"}[a] }

// Rules is a policy's list of rules for one direction. The order matters in a ClusterNetworkPolicy.
type Rules []Rule

// Rule applies Action to traffic that matches one of its Peers and one of its Ports.
type Rule struct {
	Name     string // optional; only used in output
	Action   Action
	AllPeers bool
	Peers    []Peer
	AllPorts bool // matches every protocol, including those without ports
	Ports    []Port
	// OverDomainLimit is set if this rule fails closed because of MaxNamespaceDomains. It is the rule as written.
	OverDomainLimit *Rule
}

// HasDomainPeer reports whether the rule has a domain name peer.
func (r Rule) HasDomainPeer() bool {
	return slices.ContainsFunc(r.Peers, func(p Peer) bool { return len(p.Domains) > 0 })
}

// Peer matches the remote endpoint of a connection by pod labels, CIDR, node labels or domain names, or matches the
// API server. A nil selector matches nothing.
type Peer struct {
	Namespaces   labels.Selector
	OwnNamespace bool // match the namespace of the subject pod, and ignore Namespaces
	Pods         labels.Selector
	Block        *IPBlock
	Nodes        labels.Selector
	// Domains is valid only in egress Accept rules. In a NetworkPolicy it matches only IPs outside the cluster.
	Domains []Domain
	// APIServer is valid only in a NetworkPolicy. See Rule.MatchesAPIServerPort for egress, and
	// Cluster.APIServerSources for ingress.
	APIServer bool
}

// SelectsPods reports whether the peer selects pods by label.
func (p Peer) SelectsPods() bool {
	return p.Block == nil && p.Nodes == nil && len(p.Domains) == 0 && !p.APIServer
}

// IPBlock is a CIDR with exceptions, like a NetworkPolicy's ipBlock.
type IPBlock struct {
	CIDR   netip.Prefix
	Except []netip.Prefix
}

// Port is a port range of one protocol, or a named port of the destination pod. The range 0 to 65535 matches all ports.
type Port struct {
	Protocol    identity.Protocol
	First, Last uint16
	Name        string // named port; if set, First and Last are ignored
}

// Node holds the properties of a Kubernetes node that policy evaluation needs.
type Node struct {
	Name     string
	Labels   map[string]string
	PodCIDRs []netip.Prefix
	// verified IPs: IPs at which the node is reachable, or that its agent found on its interfaces
	Addresses     []netip.Addr
	UnverifiedIPs []netip.Addr // unverified IPs that appear only in the Node's status; only Deny rules match them
	MeshIPs       []netip.Addr // the node's IPs in its own pod CIDRs, used as the source of its traffic into the mesh
	// SecondaryIPs has other IPs of the node's interfaces. Only the node's own pods know them as the node's, and no node
	// selector matches them.
	SecondaryIPs []netip.Addr
}
