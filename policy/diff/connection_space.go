package diff

import (
	"maps"
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/labels"
	operators "k8s.io/apimachinery/pkg/selection"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// The decision diagram variables that describe a connection from the side of the subject (the pod whose policies are
// evaluated). Each constant is the first number of a group of variables, and the top 8 bits of a variable identify its
// group. A group for labels or port names has one variable per label key or port name. In a namespace group, the first
// variable is the namespace's name.
const (
	varSubjectNamespace diagramVar = iota << 24
	varSubjectLabels
	varPeerType
	varPeerNamespace
	varSameNamespace // 1 if the peer is a pod in the subject's namespace; only ClusterNetworkPolicies test it
	varPeerLabels
	varPeerNodeLabels
	varPeerIsAPIServer // 1 if the peer is the API server; at egress, only on an endpoint's port
	varPeerDomain      // index into connectionSpace.domains; higher values represent all other names
	varPeerNetwork     // index into connectionSpace.networks
	varPortNumber      // protocol and port, encoded as protocolSlot<<16 | port (see numProtocolSlots)
	varPortNames       // one variable per port name, which is 1 if the destination port has that name
)

func (v diagramVar) group() diagramVar { return v >> 24 << 24 }

// The values of the varPeerType variable. The order matters: peerSamePod and the values after it are the pod itself
// and its own node, which the output mentions only if no other peer is affected.
const (
	peerOtherPod uint32 = iota
	peerExternal
	peerOtherNode
	peerUnverifiedNode // an IP listed only in a Node's status, which only Deny rules attribute to the node
	peerSamePod
	peerLocalNode
	peerLinkLocal
	numPeerTypes
)

// stringTable assigns consecutive numbers to strings.
type stringTable struct {
	numbers map[string]uint32
	texts   []string
}

func newStringTable(first string) *stringTable {
	return &stringTable{map[string]uint32{first: 0}, []string{first}}
}

func (t *stringTable) intern(text string) uint32 {
	number, known := t.numbers[text]
	if !known {
		number = uint32(len(t.texts))
		t.numbers[text], t.texts = number, append(t.texts, text)
	}
	return number
}

// labelUnset is the value of a label variable if the object lacks the label.
const labelUnset = 0

// connectionSpace translates selectors, peers and ports of policies into regions of a decision diagram.
type connectionSpace struct {
	*decisionDiagram
	// labelKeys numbers the label keys and port names; labelValues numbers the label values
	labelKeys, labelValues *stringTable
	networks, domains      []*Endpoint
	networkSamples         []networkSample // sorted by IP
	apiServerEndpoints     [numVersions][]netip.AddrPort
	// declaredLabels holds the namespaces' labels in both versions, indexed by label key and then by namespace name. If
	// neither version sets a key on a namespace, the analysis assumes that the label may have any value, because the
	// namespace may also get labels from outside the compared manifests.
	declaredLabels map[string]map[string][numVersions]labels.Set
	fixed          *fixedEndpoint // nil if both ends may be any pod
	// possibleNames and possibleLabels hold the connections in which varSameNamespace agrees with the names and with
	// the other labels of the two namespaces. Only possibleNames is part of allConnections, because a line would
	// otherwise seem to depend on every label in possibleLabels.
	possibleNames, possibleLabels region
}

// networkSample is the representative IP of one of connectionSpace.networks.
type networkSample struct {
	addr  netip.Addr
	index uint32
}

func newConnectionSpace(clusters [numVersions]policy.Cluster, options diagramOptions) *connectionSpace {
	s := &connectionSpace{decisionDiagram: newDiagram(options), labelKeys: newStringTable(identity.NameLabel), labelValues: newStringTable("\x00"), declaredLabels: map[string]map[string][numVersions]labels.Set{}}
	d := newDiffer(policy.Cluster{Policies: clusters[0].Policies}, policy.Cluster{Policies: clusters[1].Policies})
	d.collectNetworks()
	s.networks = slices.Clone(d.endpoints)
	for i, e := range s.networks {
		s.networkSamples = append(s.networkSamples, networkSample{e.sampleAddrs[familyIndex(e.prefix.Addr())].Unmap(), uint32(i)})
	}
	slices.SortFunc(s.networkSamples, func(a, b networkSample) int { return a.addr.Compare(b.addr) })
	d.collectDomains()
	s.domains = d.endpoints[len(s.networks):]
	for v, c := range clusters {
		s.apiServerEndpoints[v] = c.APIServer
		for _, ns := range c.Namespaces {
			for key := range ns.Labels {
				if s.declaredLabels[key] == nil {
					s.declaredLabels[key] = map[string][numVersions]labels.Set{}
				}
				both := s.declaredLabels[key][ns.Name]
				both[v] = ns.Labels
				s.declaredLabels[key][ns.Name] = both
			}
		}
	}
	delete(s.declaredLabels, identity.NameLabel)
	s.relateNamespaces(clusters)
	return s
}

// allConnections returns the region of all valid connections: those whose peer type, network and port variables are in
// range, and whose namespace names are possible.
func (s *connectionSpace) allConnections() region {
	r := s.and(s.where(varPeerType, span{0, numPeerTypes}), s.where(varPeerNetwork, span{0, uint32(len(s.networks))}))
	r = s.and(r, s.where(varPortNumber, span{0, (numProtocolSlots-1)<<16 + 1}))
	return s.and(r, s.possibleNames)
}

// whereValueIn returns the connections in which the label variable v has one of the given values.
func (s *connectionSpace) whereValueIn(v diagramVar, texts ...string) region {
	spans := make([]span, len(texts))
	for i, text := range texts {
		spans[i] = singleValueSpan(s.labelValues.intern(text))
	}
	return s.where(v, spans...)
}

// selectorRegion returns the connections whose labels match selector. group specifies which labels are tested (for
// example varPeerLabels), and version selects the namespace labels from before or after the change.
func (s *connectionSpace) selectorRegion(group diagramVar, selector labels.Selector, version int) region {
	if selector == nil {
		return emptyRegion
	}
	if pod := s.fixedPod(group, version); pod != nil {
		if selector.Matches(labels.Set(pod.Labels)) {
			return fullRegion
		}
		return emptyRegion
	}
	requirements, selectable := selector.Requirements()
	if !selectable {
		return emptyRegion
	}
	out := fullRegion
	for _, q := range requirements {
		r := s.requirementRegion(group+diagramVar(s.labelKeys.intern(q.Key())), q)
		if group == varSubjectNamespace || group == varPeerNamespace {
			known := slices.Sorted(maps.Keys(s.declaredLabels[q.Key()]))
			r = s.minus(r, s.whereValueIn(group, known...))
			matching := slices.DeleteFunc(known, func(name string) bool { return !q.Matches(s.declaredLabels[q.Key()][name][version]) })
			r = s.or(r, s.whereValueIn(group, matching...))
		}
		out = s.and(out, r)
	}
	return out
}

func (s *connectionSpace) requirementRegion(v diagramVar, q labels.Requirement) region {
	missing := s.where(v, singleValueSpan(labelUnset))
	if v == varSubjectNamespace || v == varPeerNamespace {
		missing = emptyRegion // every namespace has a name
	}
	switch q.Operator() {
	case operators.Exists:
		return s.minus(fullRegion, missing)
	case operators.DoesNotExist:
		return missing
	case operators.NotIn, operators.NotEquals:
		return s.minus(fullRegion, s.whereValueIn(v, q.ValuesUnsorted()...))
	}
	return s.whereValueIn(v, q.ValuesUnsorted()...)
}

func (s *connectionSpace) subjectRegion(p policy.Policy, version int) region {
	namespaces := s.selectorRegion(varSubjectNamespace, p.Namespaces, version)
	if p.Tier == policy.NetworkPolicy {
		namespaces = s.whereValueIn(varSubjectNamespace, p.Namespace)
	}
	return s.and(namespaces, s.selectorRegion(varSubjectLabels, p.Subject, version))
}

// matchRegions returns the connections that a rule of p matches, divided into parts that one line can describe.
func (s *connectionSpace) matchRegions(p policy.Policy, r policy.Rule, d policy.Direction, version int) (out []region) {
	subjects := s.subjectRegion(p, version)
	if d == policy.Egress && r.HasAPIServerPeer() {
		out = append(out, s.and(subjects, s.apiServerEgressRegion(r, version)))
	}
	r.Ports = s.resolveNamedPorts(r.Ports, d, version)
	ports := s.portRegions(r, d)
	for _, peer := range s.peerRegions(p, r, d, version) {
		for _, port := range ports {
			out = append(out, s.and(subjects, s.and(peer, port)))
		}
	}
	return out
}

// peerRegions returns the connections that match the peers of rule r: one region for each selector, one region for all
// CIDRs, and one region for all domain names. It omits the API server at egress; see apiServerEgressRegion.
func (s *connectionSpace) peerRegions(p policy.Policy, r policy.Rule, direction policy.Direction, version int) (out []region) {
	if r.AllPeers {
		return []region{fullRegion}
	}
	var networks, domains []span
	if addresses := addressesOf(r); addresses != nil {
		for _, ips := range addresses.Ranges() {
			i, _ := slices.BinarySearchFunc(s.networkSamples, ips.From(), func(n networkSample, a netip.Addr) int { return n.addr.Compare(a) })
			for ; i < len(s.networkSamples) && ips.Contains(s.networkSamples[i].addr); i++ {
				networks = append(networks, singleValueSpan(s.networkSamples[i].index))
			}
		}
	}
	for _, peer := range r.Peers {
		switch {
		case len(peer.Domains) > 0:
			for _, d := range peer.Domains {
				domains = append(domains, indexSpansOfMatches(s.domains, func(e *Endpoint) bool { return d.Matches(sampleName(policy.Domain(e.Name))) })...)
			}
		case peer.APIServer:
			if direction == policy.Ingress {
				out = append(out, s.apiServerRegion())
			}
		case peer.Block != nil: // part of networks
		case peer.Nodes != nil:
			types := []span{singleValueSpan(peerOtherNode), singleValueSpan(peerLocalNode)}
			if r.Action == policy.Deny {
				types = append(types, singleValueSpan(peerUnverifiedNode))
			}
			out = append(out, s.and(s.where(varPeerType, types...), s.selectorRegion(varPeerNodeLabels, peer.Nodes, version)))
		default:
			out = append(out, s.podPeerRegion(p, peer, version))
		}
	}
	resolved := s.where(varPeerDomain, domains...)
	if p.Tier == policy.NetworkPolicy {
		resolved = s.and(resolved, s.where(varPeerType, singleValueSpan(peerExternal), singleValueSpan(peerLinkLocal)))
	}
	return append(out, s.where(varPeerNetwork, networks...), resolved)
}

// indexSpansOfMatches returns the indexes of the endpoints that satisfy matches, each as a one-value span.
func indexSpansOfMatches(endpoints []*Endpoint, matches func(*Endpoint) bool) (out []span) {
	for i, e := range endpoints {
		if matches(e) {
			out = append(out, singleValueSpan(uint32(i)))
		}
	}
	return out
}

func (s *connectionSpace) podPeerRegion(p policy.Policy, peer policy.Peer, version int) region {
	regionForPeerType := func(kind uint32, namespace, pod diagramVar) region {
		var in region
		switch {
		case !peer.OwnNamespace:
			in = s.selectorRegion(namespace, peer.Namespaces, version)
		case p.Tier == policy.NetworkPolicy:
			in = s.whereValueIn(namespace, p.Namespace)
		case kind == peerSamePod:
			in = fullRegion
		default:
			in = s.whereSameNamespace()
		}
		return s.and(s.where(varPeerType, singleValueSpan(kind)), s.and(in, s.selectorRegion(pod, peer.Pods, version)))
	}
	return s.or(regionForPeerType(peerOtherPod, varPeerNamespace, varPeerLabels), regionForPeerType(peerSamePod, varSubjectNamespace, varSubjectLabels))
}

// portRegions returns the connections that match the ports of rule r: one region for all numeric ports, and one region
// for each named port.
func (s *connectionSpace) portRegions(r policy.Rule, d policy.Direction) []region {
	if r.AllPorts {
		return []region{fullRegion}
	}
	byName := map[string][]span{}
	for _, p := range r.Ports {
		if p.Name != "" {
			p.First, p.Last = 0, 65535
		}
		byName[p.Name] = append(byName[p.Name], portSpan(p.Protocol, p.First, p.Last))
	}
	var out []region
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		ports := s.where(varPortNumber, byName[name]...)
		if name != "" {
			ports = s.and(ports, s.where(varPortNames+diagramVar(s.labelKeys.intern(name)), singleValueSpan(1)))
		}
		if name != "" && d == policy.Egress {
			ports = s.and(ports, s.where(varPeerType, singleValueSpan(peerOtherPod), singleValueSpan(peerSamePod)))
		}
		out = append(out, ports)
	}
	return out
}
