package diff

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// snapshot is one version of the cluster, with its IPs divided into equivalence classes.
type world struct {
	cluster  policy.Cluster
	interned *interned
	spaces   map[string]identity.Namespace
	labels   map[string]identity.Labels // labels by namespace name
	owners   map[netip.Addr]*identity.Pod
	terms    terms
	looks    []*look
	known    map[string]int32 // cache of pod classes, keyed by the properties that policies refer to
	alike    map[string]int32 // class index, keyed by which policies and peers match the class
	sets     [2][]*set        // indexed by direction
	setIDs   [2]map[string]int32
	rows     map[rowKey][]int32
	near     map[string][]int // indexes of the policies that may select pods, by namespace
}

// addrClass is an equivalence class of IPs that the policies of one version treat alike. Its fields describe one
// representative.
type look struct {
	sort    Sort
	role    uint8         // for a node, flags for the kind of IP (see nodeClass); for a CIDR, 1 if it is link-local
	pod     *identity.Pod // set for a pod
	node    *policy.Node  // set for a node
	name    policy.Domain // set for a domain: a name that matches it
	address netip.Addr
	sees    []uint8  // result of peerMatchBits for each peer in the policies
	sets    [2]int32 // index of the pod's policySet, by direction
	ports   string   // the pod's numbers for the named ports that policies refer to
	rows    [2][relations][]int32
}

func newWorld(c policy.Cluster, all *interned) *world {
	w := &world{
		cluster: c, interned: all, spaces: map[string]identity.Namespace{}, labels: map[string]identity.Labels{}, owners: map[netip.Addr]*identity.Pod{},
		known: map[string]int32{}, alike: map[string]int32{}, setIDs: [2]map[string]int32{{}, {}}, rows: map[rowKey][]int32{}, near: map[string][]int{},
	}
	for _, ns := range slices.Backward(c.Namespaces) {
		w.spaces[ns.Name], w.labels[ns.Name] = ns, ns.LabelSet()
	}
	for i, p := range c.Pods {
		for _, a := range p.Addresses {
			if known := w.owners[a]; known == nil || p.Newer(*known) {
				w.owners[a] = &c.Pods[i]
			}
		}
	}
	w.terms = newTerms(c.Policies)
	return w
}

// classifyPod stores the address class and node index of p for each IP family. It reports whether p owns any IP. If
// pods share an IP, the newest owns it.
func (w *world) owned(p *identity.Pod, looks, homes *[2]int32, nodes map[string]int32) bool {
	if _, known := w.spaces[p.Namespace]; !known {
		return false
	}
	any := false
	for _, a := range p.Addresses {
		f := family(a)
		if w.owners[a] != p || looks[f] != none {
			continue
		}
		any = true
		looks[f] = w.podAt(p, a)
		i := slices.IndexFunc(w.cluster.Nodes, func(n policy.Node) bool {
			return slices.ContainsFunc(n.PodCIDRs, func(c netip.Prefix) bool { return c.Contains(a) })
		})
		if i >= 0 {
			homes[f] = nodes[w.cluster.Nodes[i].Name]
		}
	}
	return any
}

// podClass returns the class index of IP a of pod p. It caches the result, because most pods differ only in labels that
// no policy refers to.
func (w *world) podAt(p *identity.Pod, a netip.Addr) int32 {
	var key strings.Builder
	fmt.Fprintf(&key, "%s\n", p.Namespace)
	for _, name := range w.terms.labels {
		if value, has := p.Labels[name]; has {
			fmt.Fprintf(&key, "%s=%s\n", name, value)
		}
	}
	ports := w.terms.portsOf(p)
	key.WriteString(ports)
	for i, b := range w.terms.blocks {
		if b.Contains(a) {
			fmt.Fprintf(&key, " %d", i)
		}
	}
	id, known := w.known[key.String()]
	if !known {
		l := &look{sort: Pod, pod: p, address: a, ports: ports}
		for d := range l.sets {
			l.sets[d] = w.holding(p, policy.Direction(d))
		}
		id = w.add(l)
		w.known[key.String()] = id
	}
	return id
}

// nodeClass returns the class index of IP a of node n. Rules treat verified, status-only and mesh IPs differently, so
// the role is part of the class.
func (w *world) node(n *policy.Node, a netip.Addr) int32 {
	l := &look{sort: Node, node: n, address: a}
	switch {
	case slices.Contains(n.Addresses, a):
		l.role = 1
	case slices.Contains(n.Stated, a):
		l.role = 2
	}
	if slices.ContainsFunc(n.Mesh, func(m netip.Addr) bool { return m.Is4() == a.Is4() }) {
		l.role |= 4
	}
	return w.add(l)
}

// internClass returns the index of an existing class that no policy distinguishes from l, or else adds l.
func (w *world) add(l *look) int32 {
	l.sees = make([]uint8, len(w.terms.peers))
	for i, p := range w.terms.peers {
		l.sees[i] = w.sees(p, l)
	}
	key := fmt.Sprint(l.sort, l.role, l.sets, family(l.address), l.ports, "\n") + string(l.sees)
	id, known := w.alike[key]
	if !known {
		id = int32(len(w.looks))
		w.looks = append(w.looks, l)
		w.alike[key] = id
	}
	return id
}

// peerMatchBits returns a bit mask of the ways in which p matches l. It may distinguish more cases than policy.Decide
// does, which only costs extra evaluations.
func (w *world) sees(p peer, l *look) (by uint8) {
	yes := func(bit uint8, means bool) {
		if means {
			by |= bit
		}
	}
	switch {
	case len(p.Domains) > 0:
		yes(1, l.name != "" && slices.ContainsFunc(p.Domains, func(d policy.Domain) bool { return d.Matches(l.name) }))
	case p.Block != nil:
		yes(1, p.Block.Contains(l.address))
		if l.node != nil {
			yes(2, p.Block.Contains(l.node.Behind(l.address, policy.Accept)))
			yes(4, p.Block.Contains(l.node.Behind(l.address, policy.Deny)))
		}
	case p.Nodes != nil:
		yes(1, l.node != nil && p.Nodes.Matches(labels.Set(l.node.Labels)))
	// the common case, checked before the selectors
	case l.pod == nil || p.Pods == nil || p.OwnNamespace && l.pod.Namespace != p.namespace:
	case !p.Pods.Matches(labels.Set(l.pod.Labels)):
	case p.OwnNamespace:
		yes(1, true)
	default:
		yes(1, p.Namespaces != nil && p.Namespaces.Matches(w.labels[l.pod.Namespace]))
	}
	return by
}

// policySet holds the policies that apply to a pod in one direction.
type set struct {
	policies   []policy.Policy // copies without the rules of the other direction
	peers      []int32
	starts     []uint32 // positions on the port axis at which the decision may change
	named      []policy.Port
	mentioned  [protocols]bool
	isolatedBy string
}

// candidatePolicies returns the sorted indexes of the policies that may select pods in namespace: all except the
// NetworkPolicies of other namespaces.
func (w *world) nearOf(namespace string) []int {
	some, known := w.near[namespace]
	if !known {
		for i, q := range w.cluster.Policies {
			if q.Tier != policy.NetworkPolicy || q.Namespace == namespace {
				some = append(some, i)
			}
		}
		w.near[namespace] = some
	}
	return some
}

// policySetID returns the index of the policySet that applies to p in direction d.
func (w *world) holding(p *identity.Pod, d policy.Direction) int32 {
	var key strings.Builder
	var which []int
	for _, i := range w.nearOf(p.Namespace) {
		if q := w.cluster.Policies[i]; q.In(d) != nil && q.Selects(p.Namespace, w.labels[p.Namespace], labels.Set(p.Labels)) {
			which = append(which, i)
			fmt.Fprintf(&key, "%d ", i)
		}
	}
	id, known := w.setIDs[d][key.String()]
	if !known {
		id = int32(len(w.sets[d]))
		w.sets[d] = append(w.sets[d], w.makeSet(which, d))
		w.setIDs[d][key.String()] = id
	}
	return id
}

func (w *world) makeSet(which []int, d policy.Direction) *set {
	s := &set{starts: []uint32{0, 1 << 16, 2 << 16, 3 << 16}}
	var isolating []string
	for _, i := range which {
		q := w.cluster.Policies[i]
		s.peers = append(s.peers, w.terms.peersOf[d][i]...)
		for _, r := range *q.In(d) {
			s.addPorts(r.Ports)
		}
		if d == policy.Egress {
			q.Ingress = nil
		} else {
			q.Egress = nil
		}
		if q.Tier == policy.NetworkPolicy {
			isolating = append(isolating, q.Key().String())
		}
		s.policies = append(s.policies, q)
	}
	slices.Sort(s.peers)
	s.peers = slices.Compact(s.peers)
	slices.Sort(s.starts)
	s.starts = slices.Compact(s.starts)
	slices.Sort(isolating)
	s.isolatedBy = strings.Join(isolating, ", ")
	return s
}

func (s *set) addPorts(ports []policy.Port) {
	for _, p := range ports {
		s.mentioned[placeOf(p.Protocol)] = true
		if p.Name != "" {
			s.named = append(s.named, p)
			continue
		}
		s.starts = append(s.starts, around(p.Protocol, p.First, p.Last)...)
	}
}
