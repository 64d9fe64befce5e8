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
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// EndpointType is the type of an endpoint.
type EndpointType uint8

// The endpoint types.
const (
	Pod       EndpointType = iota
	Node                   // one IP of a node
	Network                // a CIDR outside the cluster
	Domain                 // the IPs that a domain name resolves to for the source pod
	APIServer              // one IP of the API server that belongs to no node; only if a policy names the API server
)

// Endpoint is a traffic endpoint (pod, node IP, external CIDR, domain name or API server IP) in both versions of the
// cluster.
type Endpoint struct {
	Type    EndpointType
	Name    string            // pod namespace/name, node name, CIDR or domain name
	Labels  map[string]string // pod labels after the change
	Address netip.Addr        // IP of a node or of the API server
	// nonzero if Address is an endpoint of the API server, and a policy names the API server
	apiServerPort uint16
	sampleAddrs   [2]netip.Addr // for a CIDR or domain name, a representative IP for each IP family
	// the CIDR of a Network endpoint; the endpoint represents this CIDR minus the CIDRs in subnets
	prefix       netip.Prefix
	subnets      []*Endpoint // the Network endpoints whose CIDRs lie directly within prefix
	supernet     *Endpoint   // the narrowest other Network endpoint whose CIDR contains prefix
	networkIndex int         // position among the Network endpoints
	unreferenced bool        // no policy mentions this CIDR
	isNewPod     bool        // the pod exists only after the change, so classIDs[0] is a placeholder
	isBackend    bool        // the endpoint is the destination in CompareBackends, and may be another pod in each version
	// equivalence class (addrClass) index by version and IP family, or noIndex if the endpoint has no IP of the family
	classIDs [numVersions][2]int32
	nodeIDs  [numVersions][2]int32 // index of the endpoint's node by version and IP family, or noIndex
	groupID  int32                 // index of this endpoint's group in differ.endpointGroups
	pods     [numVersions]*identity.Pod
}

// PeerRelation describes where a pod runs relative to the other endpoint of a connection, for example on the node that
// it connects to.
type PeerRelation uint8

// The relative locations of a pod and the other endpoint.
const (
	Unrelated     PeerRelation = iota // the other endpoint is not the pod's own node
	OwnNode                           // the other endpoint is the pod's own node in both versions
	OwnNodeBefore                     // the other endpoint is the pod's own node only before the change
	OwnNodeAfter                      // the other endpoint is the pod's own node only after the change
	SamePod                           // the pod connects to itself through a Service
)

// Line is one entry of the diff: a verdict change. It applies to every pair of a pod in subjects and a peer in peers,
// provided that the two share an IP family and their relative location equals PeerRelation.
type Line struct {
	// Direction is the direction whose decision changes.
	Direction       policy.Direction
	PeerRelation    PeerRelation
	Family          string // "IPv4" or "IPv6" if the change differs between IP families, otherwise empty
	Ports           []PortRange
	Allowed         bool // the verdict after the change
	DecisionChanges []DecisionChange
	// StillAllowed is as in a SelectorLine. It is set if this line replaces the SelectorLine of a first policy.
	StillAllowed []SelectorLine

	subjects groupList // the pods whose policies make the decision for Direction
	peers    groupList // empty if PeerRelation is SamePod
}

// DecisionChange is a change in the decision for one direction, with the cause before and after.
type DecisionChange struct {
	Direction policy.Direction
	Old, New  Cause
}

// Result is the difference between two versions of a cluster.
type Result struct {
	Lines []Line
	// RemovedEndpoints and AddedEndpoints list the pods and nodes that exist in only one version. Their flows are not
	// compared.
	RemovedEndpoints, AddedEndpoints []string
	Endpoints                        []*Endpoint // all endpoints that were compared
	// Selectors lists the changes for hypothetical pods (any pod that a selector could match) that Lines does not
	// cover. TooComplex is true if the selector analysis exceeded its step limit. Compare sets both fields;
	// CompareExisting does not.
	Selectors  []SelectorLine
	TooComplex bool

	labelKeys []string // the pod labels that a policy of either version uses
	grouping  Grouping
}

// numVersions is the number of compared snapshots: index 0 is before the change and index 1 is after it.
const numVersions = 2

// noIndex marks a missing IP, node or IP family in a field that holds an index.
const noIndex = -1

// CompareExisting compares the verdicts of two clusters for the pods and nodes that exist in both.
func CompareExisting(before, after policy.Cluster, g Grouping) Result {
	d := newDiffer(before, after)
	d.collectPods()
	return d.run(g)
}

// Compare is like CompareExisting, but for two versions of manifests, which may describe only part of a cluster. It
// also reports what is allowed for new workloads, and what changes for hypothetical pods that are in neither version.
func Compare(before, after policy.Cluster, g Grouping) Result {
	d := newDiffer(before, after)
	d.addNewWorkloads(d.collectPods())
	r := d.run(g)
	lines, complete := d.diffSelectors(span{0, numPeerTypes})
	r.addSelectors(lines)
	r.TooComplex = !complete
	return r
}

// CompareExternal returns, by selector, all changes for connections between pods and hosts outside the cluster.
// complete is false if the selectors are too complex.
func CompareExternal(before, after policy.Cluster) (lines []SelectorLine, complete bool) {
	d := newDiffer(before, after)
	d.collectPods()
	slices.SortFunc(d.endpoints, func(a, b *Endpoint) int { return strings.Compare(a.Name, b.Name) })
	lines, complete = d.diffSelectors(singleValueSpan(peerExternal))
	for _, l := range lines {
		for i, peer := range l.Peers {
			l.Peers[i] = strings.TrimSuffix(peer, exceptPods)
		}
	}
	return lines, complete
}

func newDiffer(before, after policy.Cluster) *differ {
	d := &differ{profileTable: newProfileTable(), changesByProfiles: map[[4]int32][]*verdictChange{}, changeByCauses: map[[4]int32]*verdictChange{}, uniqueChanges: map[string]*verdictChange{}}
	for v, c := range [numVersions]policy.Cluster{before, after} {
		d.snapshots[v] = newSnapshot(c, d.profileTable)
	}
	return d
}

// collectOtherEndpoints adds the endpoints that are not pods, and groups all endpoints.
func (d *differ) collectOtherEndpoints() {
	slices.SortFunc(d.endpoints, func(a, b *Endpoint) int { return strings.Compare(a.Name, b.Name) })
	d.collectNodes()
	d.collectAPIServer()
	d.collectNetworks()
	d.collectDomains()
	d.groupEndpoints()
}

func (d *differ) run(g Grouping) Result {
	d.collectOtherEndpoints()
	d.diffAllGroups()
	keys := slices.Compact(sortInPlace(slices.Concat(d.snapshots[0].refs.labelKeys, d.snapshots[1].refs.labelKeys)))
	return Result{Lines: d.buildLines(g), RemovedEndpoints: sortInPlace(d.removedNames), AddedEndpoints: sortInPlace(d.addedNames), Endpoints: d.endpoints, labelKeys: keys, grouping: g}
}

func sortInPlace[T cmp.Ordered](all []T) []T {
	slices.Sort(all)
	return all
}

// differ collects the endpoints of both cluster versions and the verdict changes between them.
type differ struct {
	profileTable   *profileTable
	snapshots      [numVersions]*snapshot
	endpoints      []*Endpoint
	nodeIDs        map[string]int32 // node index by node name
	endpointGroups []*endpointGroup
	// cache of compareProfiles results, keyed by the ingress and egress port profile IDs before and after
	changesByProfiles map[[4]int32][]*verdictChange
	// cache of changeForCauses results, keyed by the ingress and egress cause IDs before and after
	changeByCauses           map[[4]int32]*verdictChange
	uniqueChanges            map[string]*verdictChange
	changes                  []*verdictChange // the values of uniqueChanges
	removedNames, addedNames []string
}

// recordAddedOrRemoved records a pod or node that exists only in version v: as removed if v is 0, otherwise as added.
func (d *differ) recordAddedOrRemoved(v int, name string) {
	if v == 0 {
		d.removedNames = append(d.removedNames, name)
	} else {
		d.addedNames = append(d.addedNames, name)
	}
}

// collectPods adds an Endpoint for each pod that has an IP in both versions. It returns Endpoints for the pods that
// have an IP only after the change.
func (d *differ) collectPods() (added []*Endpoint) {
	d.nodeIDs = map[string]int32{}
	for _, sn := range d.snapshots {
		for _, n := range sn.cluster.Nodes {
			if _, known := d.nodeIDs[n.Name]; !known {
				d.nodeIDs[n.Name] = int32(len(d.nodeIDs))
			}
		}
	}
	var all [numVersions]map[identity.PodKey]*Endpoint
	for v, sn := range d.snapshots {
		all[v] = map[identity.PodKey]*Endpoint{}
		for i := range sn.cluster.Pods {
			p := &sn.cluster.Pods[i]
			e := &Endpoint{Type: Pod, Name: p.Key().String(), Labels: p.Labels, classIDs: unsetIndexes(), nodeIDs: unsetIndexes()}
			e.pods[v] = p
			if sn.classifyPod(p, &e.classIDs[v], &e.nodeIDs[v], d.nodeIDs) {
				all[v][p.Key()] = e
			}
		}
	}
	for key, old := range all[0] {
		e := all[1][key]
		if e == nil || !shareIPFamily(old.classIDs[0], e.classIDs[1]) {
			d.recordAddedOrRemoved(0, "pod "+old.Name)
			continue
		}
		e.classIDs[0] = old.classIDs[0]
		e.nodeIDs[0] = old.nodeIDs[0]
		e.pods[0] = old.pods[0]
		d.endpoints = append(d.endpoints, e)
	}
	for key, e := range all[1] {
		if old := all[0][key]; old == nil || !shareIPFamily(old.classIDs[0], e.classIDs[1]) {
			d.recordAddedOrRemoved(1, "pod "+e.Name)
			added = append(added, e)
		}
	}
	return added
}

// addNewWorkloads adds an Endpoint for each added pod, unless the pod is only another replica of an existing workload.
func (d *differ) addNewWorkloads(added []*Endpoint) {
	template := func(p *identity.Pod) string {
		return fmt.Sprint(workloadOf(&Endpoint{Name: p.Key().String(), Labels: p.Labels}), identity.WorkloadLabels(p.Labels), p.Ports)
	}
	existing := map[string]bool{}
	for _, p := range d.snapshots[0].podByAddr {
		existing[template(p)] = true
	}
	d.addedNames = nil
	for _, e := range added {
		if existing[template(e.pods[1])] {
			d.recordAddedOrRemoved(1, "pod "+e.Name)
			continue
		}
		e.isNewPod = true
		e.classIDs[0] = e.classIDs[1]
		e.nodeIDs[0] = e.nodeIDs[1]
		d.endpoints = append(d.endpoints, e)
	}
}

// unsetIndexes returns a table by version and IP family in which every entry is noIndex.
func unsetIndexes() [numVersions][2]int32 {
	return [numVersions][2]int32{{noIndex, noIndex}, {noIndex, noIndex}}
}

// shareIPFamily reports whether an endpoint has an IP of the same family in both versions. a and b are its class IDs by
// family, before and after the change.
func shareIPFamily(a, b [2]int32) bool {
	return a[0] != noIndex && b[0] != noIndex || a[1] != noIndex && b[1] != noIndex
}

// collectNodes adds an Endpoint for each IP that a node has in both versions.
func (d *differ) collectNodes() {
	type address struct {
		node string
		netip.Addr
	}
	var all [numVersions]map[address]int32
	for v, sn := range d.snapshots {
		all[v] = map[address]int32{}
		for i := range sn.cluster.Nodes {
			n := &sn.cluster.Nodes[i]
			for _, a := range n.AllIPs() {
				if sn.podByAddr[a] == nil {
					all[v][address{n.Name, a}] = sn.nodeClass(n, a)
				}
			}
			if !slices.ContainsFunc(d.snapshots[1-v].cluster.Nodes, func(m policy.Node) bool { return m.Name == n.Name }) {
				d.recordAddedOrRemoved(v, "node "+n.Name)
			}
		}
	}
	from := len(d.endpoints)
	for a, before := range all[0] {
		if after, ok := all[1][a]; ok {
			e := &Endpoint{Type: Node, Name: a.node, Address: a.Addr, classIDs: unsetIndexes(), nodeIDs: unsetIndexes()}
			f := familyIndex(a.Addr)
			e.classIDs[0][f], e.classIDs[1][f] = before, after
			e.nodeIDs[0][f], e.nodeIDs[1][f] = d.nodeIDs[a.node], d.nodeIDs[a.node]
			d.endpoints = append(d.endpoints, e)
		}
	}
	slices.SortFunc(d.endpoints[from:], func(a, b *Endpoint) int {
		if a.Name != b.Name {
			return strings.Compare(a.Name, b.Name)
		}
		return a.Address.Compare(b.Address)
	})
}

// familyIndex returns 0 for IPv4 and 1 for IPv6.
func familyIndex(a netip.Addr) int {
	if a.Is4() {
		return 0
	}
	return 1
}
