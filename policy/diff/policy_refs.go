package diff

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"go4.org/netipx"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// policyRefs lists the label keys, named ports, CIDRs and peers that the policies of one cluster snapshot refer to.
type policyRefs struct {
	labelKeys      []string // pod label keys used in selectors
	namedPorts     []policy.Port
	blocks         []policy.IPBlock
	peers          []scopedPeer
	peerIDs        [2][][]int32 // indexes into peers, by direction and policy
	namesAPIServer bool
	// comparesNamespaces means that a ClusterNetworkPolicy has a peer in the subject's namespace.
	comparesNamespaces bool
}

// scopedPeer is a rule's peer together with its policy's namespace, which is needed to evaluate Peer.OwnNamespace.
// All CIDRs of one rule form a single scopedPeer, so that a list of thousands yields two classes of IPs.
type scopedPeer struct {
	policy.Peer
	namespace string        // empty for a ClusterNetworkPolicy
	addresses *netipx.IPSet // the IPs in the rule's CIDRs; if it is set, Peer is empty
}

func newPolicyRefs(policies []policy.Policy) policyRefs {
	t := policyRefs{peerIDs: [2][][]int32{make([][]int32, len(policies)), make([][]int32, len(policies))}}
	keys, known, ports := map[string]bool{}, map[string]int32{}, map[policy.Port]bool{}
	add := func(s labels.Selector) {
		if s != nil {
			requirements, _ := s.Requirements()
			for _, r := range requirements {
				keys[r.Key()] = true
			}
		}
	}
	for i, p := range policies {
		add(p.Subject)
		t.namesAPIServer = t.namesAPIServer || p.HasAPIServerPeer()
		t.comparesNamespaces = t.comparesNamespaces || comparesNamespaces(p)
		for d := range t.peerIDs {
			rules := p.RulesFor(policy.Direction(d))
			if rules == nil {
				continue
			}
			for _, r := range *rules {
				for _, port := range r.Ports {
					if port.Name != "" {
						ports[port] = true
					}
				}
				for _, each := range r.Peers {
					if add(each.Pods); each.Block != nil {
						t.blocks = append(t.blocks, *each.Block)
					} else {
						t.peerIDs[d][i] = append(t.peerIDs[d][i], t.internPeer(scopedPeer{Peer: each, namespace: p.Namespace}, known))
					}
				}
				if addresses := addressesOf(r); addresses != nil {
					t.peerIDs[d][i] = append(t.peerIDs[d][i], t.internPeer(scopedPeer{addresses: addresses}, known))
				}
			}
		}
	}
	t.labelKeys = slices.Sorted(maps.Keys(keys))
	t.namedPorts = slices.SortedFunc(maps.Keys(ports), func(a, b policy.Port) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
	return t
}

// internPeer returns the index of p in r.peers, and adds p unless an identical peer is there.
func (r *policyRefs) internPeer(p scopedPeer, known map[string]int32) int32 {
	key := fmt.Sprint(selectorKey(p.Namespaces), selectorKey(p.Pods), selectorKey(p.Nodes), p.Domains, p.APIServer)
	if p.OwnNamespace {
		key = p.namespace + "/" + key
	}
	if p.addresses != nil {
		key = fmt.Sprint(p.addresses.Ranges())
	}
	id, is := known[key]
	if !is {
		id = int32(len(r.peers))
		r.peers = append(r.peers, p)
		known[key] = id
	}
	return id
}

// addressesOf returns the IPs that the CIDR peers of r match, or nil if it has no such peer.
func addressesOf(r policy.Rule) *netipx.IPSet {
	if !slices.ContainsFunc(r.Peers, func(p policy.Peer) bool { return p.Block != nil }) {
		return nil
	}
	var all netipx.IPSetBuilder
	for _, p := range r.Peers {
		if p.Block == nil {
			continue
		}
		var one netipx.IPSetBuilder
		one.AddPrefix(p.Block.CIDR)
		for _, except := range p.Block.Except {
			one.RemovePrefix(except)
		}
		set, _ := one.IPSet() // the builder skips an invalid prefix, which contains no IP
		all.AddSet(set)
	}
	set, _ := all.IPSet()
	return set
}

// selectorKey returns a map key for s. A selector that matches nothing (such as nil) and the empty selector (which
// matches everything) get different keys.
func selectorKey(s labels.Selector) string {
	if s == nil {
		return "-;"
	}
	if _, selectable := s.Requirements(); !selectable {
		return "-;"
	}
	return "{" + s.String() + "};"
}

// namedPortsKey returns a map key that encodes which port numbers the policies' named ports resolve to on pod p.
func (r *policyRefs) namedPortsKey(p *identity.Pod) string {
	var b strings.Builder
	for i, port := range r.namedPorts {
		if numbers := identity.PortNumbers(p.Ports, port.Protocol, port.Name); len(numbers) > 0 {
			fmt.Fprint(&b, i, numbers)
		}
	}
	return b.String()
}
