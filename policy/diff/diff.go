// Package diff computes the effect of a policy change: every source, destination, protocol and port whose verdict
// changes, and the rules responsible.
//
// The input is two cluster snapshots, before and after. The output is a list of Lines, each of which applies to all
// pairs of its endpoints. A flow is covered by a Line if and only if policy.Decide gives it different verdicts in the
// two versions.
//
// Flows are not enumerated. Endpoints that no policy distinguishes form an equivalence class, as do the ports between
// the boundaries that rules mention, and Decide is called once per class.
//
// Compare also analyzes the selectors symbolically. If it reports no change, then no possible set of pods is affected.
//
// Out of scope: policy semantics (package policy), unassigned IPs in pod CIDRs, pods that use a node's IP, and actual
// DNS answers (each domain name is treated as an endpoint).
package diff

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// Sort is the type of an endpoint (End).
type Sort uint8

// The endpoint types.
const (
	Pod     Sort = iota
	Node         // one IP of a node
	Network      // a CIDR outside the cluster
	Domain       // the IPs that a domain name resolves to for the source pod
)

// End is a traffic endpoint (pod, node IP, external CIDR or domain name) in both versions of the cluster.
type End struct {
	Sort    Sort
	Name    string             // pod namespace/name, node name, CIDR or domain name
	Labels  map[string]string  // pod labels after the change
	Address netip.Addr         // node IP
	samples [2]netip.Addr      // for a CIDR or domain name, a representative IP for each IP family
	network netip.Prefix       // the CIDR of a Network endpoint; it excludes subnets
	inside  []*End             // narrower CIDRs within this one that have their own End
	within  *End               // the narrowest CIDR endpoint that contains this one
	quiet   bool               // no policy mentions this CIDR
	added   bool               // the pod exists only after the change, so classIDs[0] is a placeholder
	looks   [versions][2]int32 // addrClass index by version and IP family, or noIndex if it has no such IP
	homes   [versions][2]int32 // index of the endpoint's node by version and IP family, or noIndex
	kind    int32              // index of its endpointGroup
	pods    [versions]*identity.Pod
}

// Place is the location of a pod relative to the other endpoint of a pair.
type Place uint8

// The relative locations of a pod and the other endpoint.
const (
	Apart      Place = iota // the other endpoint is not the pod's own node
	OwnNode                 // the pod runs on that node in both versions
	FormerNode              // the pod runs on that node only before the change
	LaterNode               // the pod runs on that node only after the change
	Itself                  // the pod connects to itself through a Service
)

// Line is one verdict change. It applies to every pair of a subject and a peer that share an IP family and whose
// relative location is Place.
type Line struct {
	// Direction is the direction whose decision changes. Subjects are the pods whose policies make that decision.
	Direction policy.Direction
	Subjects  []Group
	Others    []Group // the peers; empty if Place is Itself
	Place     Place
	Family    string // "IPv4" or "IPv6" if the change differs between IP families, otherwise empty
	Ports     []Range
	Allowed   bool // the verdict after the change
	Turns     []Turn

	subjects, others []int32 // sorted endpointGroup indexes of Subjects and Others
}

// Group is a set of endpoints that no policy distinguishes.
type Group []*End

// Turn is a change in the decision for one direction, with the cause before and after.
type Turn struct {
	Direction policy.Direction
	Old, New  Cause
}

// Result is the difference between two versions of a cluster.
type Result struct {
	Lines []Line
	// Gone and Fresh list the removed and the added pods and nodes. Their flows are not compared.
	Gone, Fresh []string
	Ends        []*End // all endpoints that were compared
	// Selectors lists changes for hypothetical pods that Lines does not cover. TooComplex is true if computing them
	// exceeded the step limit. Only Compare sets the two fields.
	Selectors  []SelectorLine
	TooComplex bool
}

// numVersions is the number of compared snapshots: index 0 is before the change and index 1 is after it.
const versions = 2

// noIndex marks a missing IP, node or IP family in a field that holds an index.
const none = -1

// Between compares the verdicts of two clusters for the pods and nodes that exist in both.
func Between(before, after policy.Cluster) Result {
	d := newDiffer(before, after)
	d.pods()
	return d.run()
}

// Compare is like Between, but for two versions of manifests, which may describe only part of a cluster. It also
// reports what is allowed for new workloads, and what changes for hypothetical pods that are in neither version.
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

// differ collects the endpoints of both cluster versions and the verdict changes between them.
type differ struct {
	interned    *interned
	worlds      [versions]*world
	ends        []*End
	homes       map[string]int32 // node index by node name
	kinds       []*kind
	deltas      map[[4]int32][]*item // cache of compareProfiles, keyed by its four profile IDs
	turned      map[[4]int32]*item   // cache of changeForCauses, keyed by its four cause IDs
	items       map[string]*item
	lines       map[lineKey][]int32
	gone, fresh []string
}

// recordUnpaired records a pod or node that exists only in version v.
func (d *differ) only(v int, name string) {
	if v == 0 {
		d.gone = append(d.gone, name)
	} else {
		d.fresh = append(d.fresh, name)
	}
}

// collectPods adds an End for each pod that has an IP in both versions. It returns the pods that have one only after
// the change.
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

// addWorkloads adds an End for each added pod, unless it is only another replica of an existing workload.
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

// shareFamily reports whether a and b, an endpoint's class IDs in two versions, both have an IP of the same family.
func common(a, b [2]int32) bool {
	return a[0] != none && b[0] != none || a[1] != none && b[1] != none
}

// collectNodes adds an End for each IP that a node has in both versions.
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

// familyIndex returns 0 for IPv4 and 1 for IPv6.
func family(a netip.Addr) int {
	if a.Is4() {
		return 0
	}
	return 1
}
