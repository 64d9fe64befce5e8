// Package diff says what a change of policies changes: every source, destination, port and protocol whose verdict is another
// one, and why.
//
// Input: two clusters as values, before and after. Output: Lines, each of which holds for all pairs of its ends. Invariant: a
// flow is in a line exactly if policy.Decide says of it one thing before and another after. No port is tried out: between the
// ports that rules name, and for pods, nodes and networks that no policy tells apart, one answer of Decide stands for all.
//
// Compare also evaluates the selectors themselves. If it reports no change of policies, no set of pods sees one.
//
// Out of scope: what policies mean (policy); addresses of the nodes' pod CIDRs that no pod has; pods that have a node's address;
// what name servers answered to pods, since domain names are ends themselves.
package diff

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// Sort says what an End is.
type Sort uint8

// The sorts of ends.
const (
	Pod     Sort = iota
	Node         // one address of a node
	Network      // addresses outside of the cluster
	Domain       // what a name stands for, in answers to the pod that sends
)

// End is what can send or receive, before the change and after it.
type End struct {
	Sort    Sort
	Name    string             // a pod's namespace/name, a node's name, a network, or a domain name
	Labels  map[string]string  // a pod's, after the change
	Address netip.Addr         // a node's
	samples [2]netip.Addr      // of a network and of a name: an address that stands for it, by family
	network netip.Prefix       // of a Network, without those inside that have an End of their own
	inside  []*End             // these
	within  *End               // the network around it
	quiet   bool               // no policy names the network
	added   bool               // a pod that exists only after the change; its earlier looks are placeholders
	looks   [versions][2]int32 // by version and family; none: there is no such address
	homes   [versions][2]int32 // the node on which the pod runs
	kind    int32              // its kind
	pods    [versions]*identity.Pod
}

// Place says where the pod and the node of a pair are to each other.
type Place uint8

// The places.
const (
	Apart      Place = iota // the pod is not on the node, or there is no node in the pair
	OwnNode                 // the pod runs on the node
	FormerNode              // it does so only before the change
	LaterNode               // it does so only after it
	Itself                  // both ends are one pod, which reaches itself through a Service
)

// Line is one change. It holds for each pair of a subject and another end of the same address family, as far as Place says.
type Line struct {
	// Direction is the end that decides otherwise than before. Subjects are the pods there.
	Direction policy.Direction
	Subjects  []Group
	Others    []Group // empty: each subject itself
	Place     Place
	Family    string // IPv4 or IPv6, where the other one changes otherwise
	Ports     []Range
	Allowed   bool // after the change
	Turns     []Turn

	subjects, others []int32 // kinds, in order
}

// Group is ends that no policy tells apart.
type Group []*End

// Turn is how one end's decision changes, and by what.
type Turn struct {
	Direction policy.Direction
	Old, New  Cause
}

// Result is all that changes.
type Result struct {
	Lines []Line
	// Gone and Fresh are the pods and nodes that are there only before, and only after: no flow of theirs is compared.
	Gone, Fresh []string
	Ends        []*End // all that were compared
	// Selectors are the changes that Lines do not show. TooComplex reports that they could not be computed. Only Compare sets these.
	Selectors  []SelectorLine
	TooComplex bool
}

const versions = 2

// none is no address, or no node.
const none = -1

// Between compares two clusters, for the pods and nodes that are in both.
func Between(before, after policy.Cluster) Result {
	d := newDiffer(before, after)
	d.pods()
	return d.run()
}

// Compare is Between for two versions of manifests, which may describe only part of a cluster. It also reports what is allowed
// for new workloads, and what changes for pods that are in neither version.
func Compare(before, after policy.Cluster) Result {
	d := newDiffer(before, after)
	d.addWorkloads(d.pods())
	r := d.run()
	lines, complete := bySelector([versions]policy.Cluster{before, after})
	r.Selectors = slices.DeleteFunc(lines, func(s SelectorLine) bool { return slices.ContainsFunc(r.Lines, s.repeats) })
	r.TooComplex = !complete
	return r
}

func newDiffer(before, after policy.Cluster) *differ {
	d := &differ{interned: newInterned(), deltas: map[[4]int32][]*item{}, turned: map[[4]int32]*item{}, items: map[string]*item{}, lines: map[lineKey][]int32{}}
	for v, c := range [versions]policy.Cluster{before, after} {
		d.worlds[v] = newWorld(c, d.interned)
	}
	return d
}

func (d *differ) run() Result {
	slices.SortFunc(d.ends, func(a, b *End) int { return strings.Compare(a.Name, b.Name) })
	d.nodes()
	d.networks()
	d.domains()
	d.makeKinds()
	for _, a := range d.kinds {
		for _, b := range d.kinds {
			d.between(a, b)
		}
		d.itself(a)
	}
	return Result{Lines: d.result(), Gone: sorted(d.gone), Fresh: sorted(d.fresh), Ends: d.ends}
}

func sorted(names []string) []string {
	slices.Sort(names)
	return names
}

// differ gathers the ends of both versions, and what changes between them.
type differ struct {
	interned    *interned
	worlds      [versions]*world
	ends        []*End
	homes       map[string]int32 // nodes by name
	kinds       []*kind
	deltas      map[[4]int32][]*item // by profile
	turned      map[[4]int32]*item   // by cause
	items       map[string]*item
	lines       map[lineKey][]int32
	gone, fresh []string
}

// only notes what is there in one version alone.
func (d *differ) only(v int, name string) {
	if v == 0 {
		d.gone = append(d.gone, name)
	} else {
		d.fresh = append(d.fresh, name)
	}
}

// pods makes an End of each pod that has an address in both versions, and returns the pods that have one only after the change.
func (d *differ) pods() (added []*End) {
	d.homes = map[string]int32{}
	for _, w := range d.worlds {
		for _, n := range w.cluster.Nodes {
			if _, known := d.homes[n.Name]; !known {
				d.homes[n.Name] = int32(len(d.homes))
			}
		}
	}
	var all [versions]map[identity.PodKey]*End
	for v, w := range d.worlds {
		all[v] = map[identity.PodKey]*End{}
		for i := range w.cluster.Pods {
			p := &w.cluster.Pods[i]
			e := &End{Sort: Pod, Name: p.Key().String(), Labels: p.Labels, looks: noAddress(), homes: noAddress()}
			e.pods[v] = p
			if w.owned(p, &e.looks[v], &e.homes[v], d.homes) {
				all[v][p.Key()] = e
			}
		}
	}
	for key, old := range all[0] {
		e := all[1][key]
		if e == nil || !common(old.looks[0], e.looks[1]) {
			d.only(0, "pod "+old.Name)
			continue
		}
		e.looks[0], e.homes[0], e.pods[0] = old.looks[0], old.homes[0], old.pods[0]
		d.ends = append(d.ends, e)
	}
	for key, e := range all[1] {
		if old := all[0][key]; old == nil || !common(old.looks[0], e.looks[1]) {
			d.only(1, "pod "+e.Name)
			added = append(added, e)
		}
	}
	return added
}

// addWorkloads makes an End of each added pod that is not just another replica of an existing workload.
func (d *differ) addWorkloads(added []*End) {
	template := func(p *identity.Pod) string {
		return fmt.Sprint(workloadOf(&End{Name: p.Key().String(), Labels: p.Labels}), identity.WorkloadLabels(p.Labels), p.Ports)
	}
	existing := map[string]bool{}
	for _, p := range d.worlds[0].owners {
		existing[template(p)] = true
	}
	d.fresh = nil
	for _, e := range added {
		if existing[template(e.pods[1])] {
			d.only(1, "pod "+e.Name)
			continue
		}
		e.added, e.looks[0], e.homes[0] = true, e.looks[1], e.homes[1]
		d.ends = append(d.ends, e)
	}
}

func noAddress() [versions][2]int32 { return [versions][2]int32{{none, none}, {none, none}} }

// common says whether an end has addresses of one family in both versions.
func common(a, b [2]int32) bool {
	return a[0] != none && b[0] != none || a[1] != none && b[1] != none
}

// nodes makes an End of each address that a node has in both versions.
func (d *differ) nodes() {
	type address struct {
		node string
		netip.Addr
	}
	var all [versions]map[address]int32
	for v, w := range d.worlds {
		all[v] = map[address]int32{}
		for i := range w.cluster.Nodes {
			n := &w.cluster.Nodes[i]
			for _, a := range n.All() {
				if w.owners[a] == nil {
					all[v][address{n.Name, a}] = w.node(n, a)
				}
			}
			if !slices.ContainsFunc(d.worlds[1-v].cluster.Nodes, func(m policy.Node) bool { return m.Name == n.Name }) {
				d.only(v, "node "+n.Name)
			}
		}
	}
	from := len(d.ends)
	for a, before := range all[0] {
		if after, ok := all[1][a]; ok {
			e := &End{Sort: Node, Name: a.node, Address: a.Addr, looks: noAddress(), homes: noAddress()}
			f := family(a.Addr)
			e.looks[0][f], e.looks[1][f] = before, after
			e.homes[0][f], e.homes[1][f] = d.homes[a.node], d.homes[a.node]
			d.ends = append(d.ends, e)
		}
	}
	slices.SortFunc(d.ends[from:], func(a, b *End) int {
		if a.Name != b.Name {
			return strings.Compare(a.Name, b.Name)
		}
		return a.Address.Compare(b.Address)
	})
}

// family is the index of an address's family.
func family(a netip.Addr) int {
	if a.Is4() {
		return 0
	}
	return 1
}
