package diff

import (
	"maps"
	"slices"

	"k8s.io/apimachinery/pkg/labels"
	operators "k8s.io/apimachinery/pkg/selection"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// The decision diagram variables that describe a connection from the subject pod's side. Each constant starts a group.
// Labels and port names have one variable per key, numbered from the start of their group. The first variable of a
// namespace group is the namespace's name.
const (
	subjectNamespace variable = iota << 24
	subjectLabels
	peerType
	peerNamespace
	peerLabels
	nodeLabels
	peerDomain  // index into connectionSpace.domains; higher values represent all other names
	peerNetwork // index into connectionSpace.networks
	portNumber  // position on the port axis (see numProtocolSlots)
	portNames   // one variable per port name, which is 1 if the destination port has that name
)

func (v variable) group() variable { return v >> 24 << 24 }

// The values of the peerType variable. NetworkPolicies cannot deny samePod and the types after it.
const (
	otherPod uint32 = iota
	external
	otherNode
	statedNode // an IP listed only in a Node's status, which only Deny rules attribute to the node
	samePod
	localNode
	linkLocal
	peerTypes
)

// stringTable assigns consecutive numbers to strings.
type numbering struct {
	numbers map[string]uint32
	texts   []string
}

func newNumbering(first string) *numbering {
	return &numbering{map[string]uint32{first: 0}, []string{first}}
}

func (n *numbering) of(text string) uint32 {
	number, known := n.numbers[text]
	if !known {
		number = uint32(len(n.texts))
		n.numbers[text], n.texts = number, append(n.texts, text)
	}
	return number
}

// labelUnset is the value of a label variable if the object lacks the label.
const unset = 0

// connectionSpace translates selectors, peers and ports of policies into regions of a decision diagram.
type space struct {
	*diagram
	keys, words       *numbering // numbers for label keys and port names, and for label values
	networks, domains []*End
	// declaredLabels holds namespace labels by label key and namespace name. A key that neither version sets on a
	// namespace may have any value there, because the manifests need not be the only source of its labels.
	declared map[string]map[string][versions]labels.Set
}

func newSpace(clusters [versions]policy.Cluster) *space {
	s := &space{diagram: newDiagram(), keys: newNumbering(identity.NameLabel), words: newNumbering("\x00"), declared: map[string]map[string][versions]labels.Set{}}
	d := newDiffer(policy.Cluster{Policies: clusters[0].Policies}, policy.Cluster{Policies: clusters[1].Policies})
	d.networks()
	s.networks = slices.Clone(d.ends)
	d.domains()
	s.domains = d.ends[len(s.networks):]
	for v, c := range clusters {
		for _, ns := range c.Namespaces {
			for key := range ns.Labels {
				if s.declared[key] == nil {
					s.declared[key] = map[string][versions]labels.Set{}
				}
				both := s.declared[key][ns.Name]
				both[v] = ns.Labels
				s.declared[key][ns.Name] = both
			}
		}
	}
	delete(s.declared, identity.NameLabel)
	return s
}

// allConnections returns the region in which the peer type, network and port have valid values.
func (s *space) possible() region {
	r := s.and(s.where(peerType, span{0, peerTypes}), s.where(peerNetwork, span{0, uint32(len(s.networks))}))
	return s.and(r, s.where(portNumber, span{0, (protocols-1)<<16 + 1}))
}

func (s *space) oneOf(v variable, texts ...string) region {
	spans := make([]span, len(texts))
	for i, text := range texts {
		spans[i] = single(s.words.of(text))
	}
	return s.where(v, spans...)
}

// selectorRegion returns the region in which the labels of a variable group match selector in the given version.
func (s *space) selected(group variable, selector labels.Selector, version int) region {
	if selector == nil {
		return nowhere
	}
	requirements, selectable := selector.Requirements()
	if !selectable {
		return nowhere
	}
	out := everywhere
	for _, q := range requirements {
		r := s.required(group+variable(s.keys.of(q.Key())), q)
		if group == subjectNamespace || group == peerNamespace {
			known := slices.Sorted(maps.Keys(s.declared[q.Key()]))
			r = s.minus(r, s.oneOf(group, known...))
			matching := slices.DeleteFunc(known, func(name string) bool { return !q.Matches(s.declared[q.Key()][name][version]) })
			r = s.or(r, s.oneOf(group, matching...))
		}
		out = s.and(out, r)
	}
	return out
}

func (s *space) required(v variable, q labels.Requirement) region {
	missing := s.where(v, single(unset))
	if v == subjectNamespace || v == peerNamespace {
		missing = nowhere // every namespace has a name
	}
	switch q.Operator() {
	case operators.Exists:
		return s.minus(everywhere, missing)
	case operators.DoesNotExist:
		return missing
	case operators.NotIn, operators.NotEquals:
		return s.minus(everywhere, s.oneOf(v, q.ValuesUnsorted()...))
	}
	return s.oneOf(v, q.ValuesUnsorted()...)
}

func (s *space) subjects(p policy.Policy, version int) region {
	namespaces := s.selected(subjectNamespace, p.Namespaces, version)
	if p.Tier == policy.NetworkPolicy {
		namespaces = s.oneOf(subjectNamespace, p.Namespace)
	}
	return s.and(namespaces, s.selected(subjectLabels, p.Subject, version))
}

// peerRegions returns one region for each selector of a rule, one for all its CIDRs and one for all its domain names.
func (s *space) peers(p policy.Policy, r policy.Rule, version int) (out []region) {
	if r.AllPeers {
		return []region{everywhere}
	}
	var networks, domains []span
	for _, peer := range r.Peers {
		switch {
		case len(peer.Domains) > 0:
			for _, d := range peer.Domains {
				domains = append(domains, indexes(s.domains, func(e *End) bool { return d.Matches(sampleName(policy.Domain(e.Name))) })...)
			}
		case peer.Block != nil:
			networks = append(networks, indexes(s.networks, func(e *End) bool { return peer.Block.Contains(e.samples[family(e.network.Addr())]) })...)
		case peer.Nodes != nil:
			types := []span{single(otherNode), single(localNode)}
			if r.Action == policy.Deny {
				types = append(types, single(statedNode))
			}
			out = append(out, s.and(s.where(peerType, types...), s.selected(nodeLabels, peer.Nodes, version)))
		default:
			out = append(out, s.pods(peer, p.Namespace, version))
		}
	}
	return append(out, s.where(peerNetwork, networks...), s.where(peerDomain, domains...))
}

func indexes(ends []*End, matches func(*End) bool) (out []span) {
	for i, e := range ends {
		if matches(e) {
			out = append(out, single(uint32(i)))
		}
	}
	return out
}

func (s *space) pods(peer policy.Peer, home string, version int) region {
	as := func(kind uint32, namespace, pod variable) region {
		in := s.selected(namespace, peer.Namespaces, version)
		if peer.OwnNamespace {
			in = s.oneOf(namespace, home)
		}
		return s.and(s.where(peerType, single(kind)), s.and(in, s.selected(pod, peer.Pods, version)))
	}
	return s.or(as(otherPod, peerNamespace, peerLabels), as(samePod, subjectNamespace, subjectLabels))
}

// portRegions returns one region for all port numbers of a rule and one for each port name.
func (s *space) ports(r policy.Rule, d policy.Direction) []region {
	if r.AllPorts {
		return []region{everywhere}
	}
	byName := map[string][]span{}
	for _, p := range r.Ports {
		if p.Name != "" {
			p.First, p.Last = 0, 65535
		}
		limits := around(p.Protocol, p.First, p.Last)
		byName[p.Name] = append(byName[p.Name], span{limits[0], limits[1]})
	}
	var out []region
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		ports := s.where(portNumber, byName[name]...)
		if name != "" {
			ports = s.and(ports, s.where(portNames+variable(s.keys.of(name)), single(1)))
		}
		if name != "" && d == policy.Egress {
			ports = s.and(ports, s.where(peerType, single(otherPod), single(samePod)))
		}
		out = append(out, ports)
	}
	return out
}
