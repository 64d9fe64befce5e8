package diff

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/labelindex"
)

// snapshot is one version of the cluster, with its IPs divided into equivalence classes.
type snapshot struct {
	cluster          policy.Cluster
	profileTable     *profileTable
	namespaces       map[string]identity.Namespace
	namespaceLabels  map[string]identity.Labels // labels by namespace name
	podByAddr        map[netip.Addr]*identity.Pod
	refs             policyRefs
	apiServerSources []netip.Addr
	classes          []*addrClass
	podClassCache    map[string]int32 // cache of pod classes, keyed by the properties that policies refer to
	classByKey       map[string]int32 // class index, keyed by which policies and peers match the class
	policySets       [2][]*policySet  // indexed by direction
	policySetIDs     [2]map[string]int32
	profileRows      map[profileRowKey]*profileRow
	subjects         labelindex.Selectors
	peerIndex        peerIndex
	matchesByPeer    [][]classMatch // the classes that each of refs.peers matches
	baseClassCache   map[baseClassKey][]int32
}

// classMatch is a class for which peerMatchBits is not zero.
type classMatch struct {
	classID int32
	bits    uint8
}

// addrClass is an equivalence class of IPs that the snapshot's policies treat alike. Its fields describe one
// representative IP of the class.
type addrClass struct {
	endpointType EndpointType
	// for a node IP, flags for the kind of IP (see nodeClass); for an external CIDR, 1 if the CIDR is link-local
	roleFlags      uint8
	pod            *identity.Pod // set for a pod
	node           *policy.Node  // set for a node
	domain         policy.Domain // set for a domain: a name that matches it
	address        netip.Addr
	policySetIDs   [2]int32 // index of the pod's policySet, by direction
	namedPorts     string   // map key for the port numbers that the policies' named ports resolve to on the pod
	apiServerPorts string   // map key for the ports on which the API server listens at address
	profileRows    [2][numNodeRelations]*profileRow
}

func newSnapshot(c policy.Cluster, all *profileTable) *snapshot {
	sn := &snapshot{
		cluster: c, profileTable: all, namespaces: map[string]identity.Namespace{}, namespaceLabels: map[string]identity.Labels{}, podByAddr: map[netip.Addr]*identity.Pod{},
		podClassCache: map[string]int32{}, classByKey: map[string]int32{}, policySetIDs: [2]map[string]int32{{}, {}}, profileRows: map[profileRowKey]*profileRow{},
		subjects: labelindex.Subjects(c.Policies), baseClassCache: map[baseClassKey][]int32{},
	}
	for _, ns := range slices.Backward(c.Namespaces) {
		sn.namespaces[ns.Name], sn.namespaceLabels[ns.Name] = ns, ns.LabelSet()
	}
	for i, p := range c.Pods {
		for _, a := range p.Addresses {
			if known := sn.podByAddr[a]; known == nil || p.IsNewerThan(*known) {
				sn.podByAddr[a] = &c.Pods[i]
			}
		}
	}
	sn.refs, sn.apiServerSources = newPolicyRefs(c.Policies), c.APIServerSources()
	sn.peerIndex, sn.matchesByPeer = newPeerIndex(sn.refs.peers), make([][]classMatch, len(sn.refs.peers))
	return sn
}

// classifyPod stores the address class and node index of p for each IP family. It reports whether p owns any IP. If
// pods share an IP, the newest owns it.
func (sn *snapshot) classifyPod(p *identity.Pod, classIDs, nodeIDs *[2]int32, nodes map[string]int32) bool {
	if _, known := sn.namespaces[p.Namespace]; !known {
		return false
	}
	ownsIP := false
	for _, a := range p.Addresses {
		f := familyIndex(a)
		if sn.podByAddr[a] != p || classIDs[f] != noIndex {
			continue
		}
		ownsIP = true
		classIDs[f] = sn.podClass(p, a)
		i := slices.IndexFunc(sn.cluster.Nodes, func(n policy.Node) bool {
			return slices.ContainsFunc(n.PodCIDRs, func(c netip.Prefix) bool { return c.Contains(a) })
		})
		if i >= 0 {
			nodeIDs[f] = nodes[sn.cluster.Nodes[i].Name]
		}
	}
	return ownsIP
}

// podClass returns the class index of IP a of pod p. It caches the result, because most pods differ only in labels that
// no policy refers to.
func (sn *snapshot) podClass(p *identity.Pod, a netip.Addr) int32 {
	var key strings.Builder
	fmt.Fprintf(&key, "%s\n", p.Namespace)
	for _, name := range sn.refs.labelKeys {
		if value, has := p.Labels[name]; has {
			fmt.Fprintf(&key, "%s=%s\n", name, value)
		}
	}
	ports := sn.refs.namedPortsKey(p)
	key.WriteString(ports)
	fmt.Fprint(&key, sn.peerIndex.containing(a))
	id, known := sn.podClassCache[key.String()]
	if !known {
		class := &addrClass{endpointType: Pod, pod: p, address: a, namedPorts: ports}
		for d := range class.policySetIDs {
			class.policySetIDs[d] = sn.policySetID(p, policy.Direction(d))
		}
		id = sn.internClass(class)
		sn.podClassCache[key.String()] = id
	}
	return id
}

// nodeClass returns the class index of IP a of node n. Rules treat verified IPs, IPs listed only in the Node's status,
// and mesh IPs differently, so roleFlags encodes the kind: 1 for verified, 2 for status-only, plus 4 if the node has a
// mesh IP of the same family. A status-only IP in the node's pod CIDRs counts as an unknown pod's, which adds 8.
func (sn *snapshot) nodeClass(n *policy.Node, a netip.Addr) int32 {
	class := &addrClass{endpointType: Node, node: n, address: a}
	switch {
	case slices.Contains(n.Addresses, a):
		class.roleFlags = 1
	case slices.Contains(n.UnverifiedIPs, a):
		class.roleFlags = 2
		if slices.ContainsFunc(n.PodCIDRs, func(p netip.Prefix) bool { return p.Contains(a) }) {
			class.roleFlags |= 8
		}
	}
	if slices.ContainsFunc(n.MeshIPs, func(m netip.Addr) bool { return m.Is4() == a.Is4() }) {
		class.roleFlags |= 4
	}
	return sn.internClass(class)
}

// internClass returns the index of an existing class that no policy distinguishes from l. If there is none, it adds l
// as a new class and returns the new index.
func (sn *snapshot) internClass(class *addrClass) int32 {
	var peers []int
	var bits []uint8
	for _, i := range sn.peerIndex.candidates(class) {
		if b := sn.peerMatchBits(sn.refs.peers[i], class); b != 0 {
			peers, bits = append(peers, i), append(bits, b)
		}
	}
	class.apiServerPorts = sn.apiServerPortsKey(class.address)
	key := fmt.Sprint(class.endpointType, class.roleFlags, class.policySetIDs, familyIndex(class.address), class.namedPorts, "\n", peers, bits) + class.apiServerPorts
	if class.pod != nil && sn.refs.comparesNamespaces {
		key += "\n" + class.pod.Namespace
	}
	id, known := sn.classByKey[key]
	if !known {
		id = int32(len(sn.classes))
		sn.classes = append(sn.classes, class)
		sn.classByKey[key] = id
		for n, i := range peers {
			sn.matchesByPeer[i] = append(sn.matchesByPeer[i], classMatch{id, bits[n]})
		}
	}
	return id
}

// peerMatchBits returns a bit mask that summarizes how the rule peer p matches class l. Classes with different masks
// are kept separate. The mask may separate classes that policy.Decide treats alike, which is harmless and only costs
// extra evaluations.
func (sn *snapshot) peerMatchBits(p scopedPeer, class *addrClass) (bits uint8) {
	setBitIf := func(bit uint8, matches bool) {
		if matches {
			bits |= bit
		}
	}
	switch {
	case len(p.Domains) > 0:
		setBitIf(1, class.domain != "" && slices.ContainsFunc(p.Domains, func(d policy.Domain) bool { return d.Matches(class.domain) }))
	case p.APIServer:
		setBitIf(1, slices.Contains(sn.apiServerSources, class.address))
		if class.node != nil { // a node's traffic to a pod on another node has its mesh IP as the source
			setBitIf(2, slices.ContainsFunc(class.node.MeshIPs, func(a netip.Addr) bool { return slices.Contains(sn.apiServerSources, a) }))
		}
	case p.addresses != nil:
		setBitIf(1, p.addresses.Contains(class.address.Unmap()))
		if class.node != nil {
			setBitIf(2, p.addresses.Contains(class.node.NodeIPForMeshIP(class.address, policy.Accept)))
			setBitIf(4, p.addresses.Contains(class.node.NodeIPForMeshIP(class.address, policy.Deny)))
		}
	case p.Nodes != nil:
		setBitIf(1, class.node != nil && p.Nodes.Matches(labels.Set(class.node.Labels)))
	// No match: l is not a pod, or is in the wrong namespace. This is the common case, so test it before the slower
	// selectors. A ClusterNetworkPolicy has no namespace, so peerClasses compares with the subject's instead.
	case class.pod == nil || p.Pods == nil || p.OwnNamespace && p.namespace != "" && class.pod.Namespace != p.namespace:
	case !p.Pods.Matches(labels.Set(class.pod.Labels)):
	case p.OwnNamespace:
		setBitIf(1, true)
	default:
		setBitIf(1, p.Namespaces != nil && p.Namespaces.Matches(sn.namespaceLabels[class.pod.Namespace]))
	}
	return bits
}

// policySet holds the policies that apply to a pod in one direction.
type policySet struct {
	policies      []policy.Policy // copies of the policies, with the rules of the opposite direction removed
	peerIDs       []int32
	numberedPorts []span // the rules' port ranges, as positions on the port axis (see numProtocolSlots)
	namedPorts    []policy.Port
	isolatedBy    string
	// comparesNamespaces means that the decisions also depend on whether the peer is in the subject's namespace.
	comparesNamespaces bool
}

// policySetID returns the index of the policySet that applies to p in direction d.
func (sn *snapshot) policySetID(p *identity.Pod, d policy.Direction) int32 {
	var key strings.Builder
	var policyIndexes []int
	for _, i := range sn.subjects.Candidates(p.Namespace, p.Labels) {
		if q := sn.cluster.Policies[i]; q.RulesFor(d) != nil && q.Selects(p.Namespace, sn.namespaceLabels[p.Namespace], labels.Set(p.Labels)) {
			policyIndexes = append(policyIndexes, i)
			fmt.Fprintf(&key, "%d ", i)
		}
	}
	id, known := sn.policySetIDs[d][key.String()]
	if !known {
		id = int32(len(sn.policySets[d]))
		sn.policySets[d] = append(sn.policySets[d], sn.newPolicySet(policyIndexes, d))
		sn.policySetIDs[d][key.String()] = id
	}
	return id
}

func (sn *snapshot) newPolicySet(policyIndexes []int, d policy.Direction) *policySet {
	s := &policySet{}
	var isolating []string
	for _, i := range policyIndexes {
		q := sn.cluster.Policies[i]
		s.peerIDs = append(s.peerIDs, sn.refs.peerIDs[d][i]...)
		for _, r := range *q.RulesFor(d) {
			s.addPorts(r.Ports)
			s.addPorts(apiServerPorts(r, sn.cluster.APIServer))
		}
		if d == policy.Egress {
			q.Ingress = nil
		} else {
			q.Egress = nil
		}
		if q.Tier == policy.NetworkPolicy {
			isolating = append(isolating, q.Key().String())
		}
		s.comparesNamespaces = s.comparesNamespaces || q.HasSameNamespacePeer(d)
		s.policies = append(s.policies, q)
	}
	slices.Sort(s.peerIDs)
	s.peerIDs = slices.Compact(s.peerIDs)
	slices.SortFunc(s.numberedPorts, span.compare)
	s.numberedPorts = slices.Compact(s.numberedPorts)
	slices.Sort(isolating)
	s.isolatedBy = strings.Join(isolating, ", ")
	return s
}

func (s *policySet) addPorts(ports []policy.Port) {
	for _, p := range ports {
		if p.Name != "" {
			s.namedPorts = append(s.namedPorts, p)
			continue
		}
		s.numberedPorts = append(s.numberedPorts, portSpan(p.Protocol, p.First, p.Last))
	}
}
