package identity

import (
	"maps"
	"net/netip"
	"slices"
	"unique"
)

// Table stores pods and namespaces, and maps each pod and IP to its identity. Its state does not depend on the order of
// API events. It is not safe for concurrent use.
type Table struct {
	pods               map[PodKey]*podRecord
	namespaces         map[string]*namespaceState
	entries            map[Key]*identityEntry
	ownerByAddress     map[netip.Addr]*podRecord
	olderPodsByAddress map[netip.Addr][]*podRecord // pods that list the IP, but lost it to a newer pod
	// IPs that this node allocated; see Table.SetLocalAllocation
	localAllocations     map[netip.Addr]PodRef
	localIPsByPod        map[PodKey][]netip.Addr
	announcementByIP     map[netip.Addr]ipAnnouncement
	announcedIPsByPod    map[PodRef][]netip.Addr       // IPs whose latest announcement names the pod
	announcementsPerNode map[unique.Handle[string]]int // number of entries in announcementByIP per node
	formerIPs            map[PodKey][]netip.Addr       // the last IPs of each pod whose status lists none, and may list some again
	numbers              *numberAllocator
	changes              Changes
}

// podRecord is the stored form of a pod. It is kept small, because a cluster has thousands: the namespace and labels
// are in the shared identityEntry.
type podRecord struct {
	name         string
	uid          string
	created      int64
	addresses    []netip.Addr
	node         unique.Handle[string]
	entry        *identityEntry
	indexInEntry int32 // position in entry.pods
	statusCount  int32 // how many leading addresses are from the pod's status; its node announced the rest
}

func (r *podRecord) key() PodKey { return PodKey{r.entry.namespace.name, r.name} }

func (r *podRecord) ref() PodRef { return PodRef{r.key(), r.uid} }

func (r *podRecord) statusIPs() []netip.Addr { return r.addresses[:r.statusCount] }

func (r *podRecord) newerThan(o *podRecord) bool {
	return podOrderKey{r.created, r.uid, r.key()}.newerThan(podOrderKey{o.created, o.uid, o.key()})
}

func (r *podRecord) equal(o *podRecord) bool {
	return r.uid == o.uid && r.created == o.created && r.node == o.node && r.statusCount == o.statusCount && slices.Equal(r.addresses, o.addresses)
}

// identity returns the pod's identity, or nil if r is nil or its namespace is unknown.
func (r *podRecord) identity() *Identity {
	if r == nil || !r.entry.namespace.known {
		return nil
	}
	return r.entry.id
}

// identityEntry is an identity and the pods that have it.
type identityEntry struct {
	id        *Identity
	namespace *namespaceState
	pods      []*podRecord
}

// namespaceState holds a namespace's labels and identities. If pods refer to a namespace whose Namespace object has not
// been seen, the state exists with known set to false.
type namespaceState struct {
	name    string
	known   bool
	labels  Labels
	newest  Labels // equal to labels, unless others are pending
	entries map[*identityEntry]struct{}
}

// PodRef identifies the pod to which a node has allocated an IP.
type PodRef struct {
	Pod PodKey
	UID string // empty matches any UID
}

// Changes lists what has changed since the last TakeChanges. It omits identities that both appeared and disappeared in
// that time.
type Changes struct {
	Added       map[*Identity]struct{}
	Removed     map[*Identity]struct{}
	Renumbered  map[*Identity]struct{}  // excludes identities in Added and Removed
	Pods        map[PodKey]struct{}     // pods that were added, deleted or changed
	Addresses   map[netip.Addr]struct{} // IPs whose identity may have changed
	Relabeled   bool                    // a pod with an IP, or its namespace, got other labels
	OrphanedIPs []netip.Addr            // IPs that a pod still had when it was deleted
	ReplacedIPs []netip.Addr            // IPs that a pod's status gave up for others, as after a reboot of its node
	// BeforeRelabel has the IPs for which Relabeled is set, each with the identity that it had before, or nil for none.
	BeforeRelabel map[netip.Addr]*Identity
}

// NewTable returns an empty Table.
func NewTable() *Table {
	return &Table{
		pods: map[PodKey]*podRecord{}, namespaces: map[string]*namespaceState{}, entries: map[Key]*identityEntry{},
		ownerByAddress: map[netip.Addr]*podRecord{}, olderPodsByAddress: map[netip.Addr][]*podRecord{},
		localAllocations: map[netip.Addr]PodRef{}, localIPsByPod: map[PodKey][]netip.Addr{},
		announcementByIP: map[netip.Addr]ipAnnouncement{}, announcedIPsByPod: map[PodRef][]netip.Addr{}, announcementsPerNode: map[unique.Handle[string]]int{},
		formerIPs: map[PodKey][]netip.Addr{}, numbers: newNumberAllocator(), changes: newChanges(),
	}
}

func newChanges() Changes {
	return Changes{
		Added: map[*Identity]struct{}{}, Removed: map[*Identity]struct{}{}, Renumbered: map[*Identity]struct{}{},
		Pods: map[PodKey]struct{}{}, Addresses: map[netip.Addr]struct{}{},
	}
}

// TakeChanges returns what changed since the last call.
func (t *Table) TakeChanges() Changes {
	c := t.changes
	t.changes = newChanges()
	return c
}

// PutPod adds or updates a pod.
func (t *Table) PutPod(p Pod) {
	labels := MakeLabels(p.Labels)
	e := t.ensureEntry(t.ensureNamespace(p.Namespace), labels, newestLabels(labels, p.PendingLabels), canonicalPorts(p.Ports))
	old := t.pods[p.Key()]
	r := t.newPodRecord(p)
	if old != nil && old.entry == e && old.equal(r) {
		return
	}
	before := t.StatusIPs(PodRef{p.Key(), p.UID})
	t.addToEntry(r, e)
	if old != nil {
		if old.uid != r.uid {
			t.markOrphaned(old)
		} else if old.entry != e {
			t.markRelabeled(old)
		}
		t.markReplaced(old, r)
		t.releaseAddresses(old)
		t.removeFromEntry(old)
	}
	t.pods[r.key()] = r
	t.assignAddresses(r)
	t.settleAnnouncements(r, before)
	t.markPodChanged(r.key())
}

// newPodRecord returns the record for p, with the IPs from its status and from its node's announcements.
func (t *Table) newPodRecord(p Pod) *podRecord {
	node := unique.Make(p.Node)
	return &podRecord{
		name: p.Name, uid: p.UID, created: p.Created.UnixNano(), node: node,
		addresses: t.withAnnouncedIPs(p.Addresses, PodRef{p.Key(), p.UID}, node), statusCount: int32(len(p.Addresses)),
	}
}

// DeletePod removes a pod.
func (t *Table) DeletePod(k PodKey) {
	r := t.pods[k]
	if r == nil {
		return
	}
	t.markOrphaned(r)
	t.releaseAddresses(r)
	delete(t.pods, k)
	delete(t.formerIPs, k)
	t.removeFromEntry(r)
	t.markPodChanged(k)
}

// ReplacePods replaces all pods in the table.
func (t *Table) ReplacePods(pods []Pod) {
	keep := make(map[PodKey]struct{}, len(pods))
	for _, p := range pods {
		keep[p.Key()] = struct{}{}
	}
	for k := range t.pods {
		if _, ok := keep[k]; !ok {
			t.DeletePod(k)
		}
	}
	for _, p := range pods {
		t.PutPod(p)
	}
}

// PutNamespace adds a namespace or changes its labels.
func (t *Table) PutNamespace(n Namespace) {
	s := t.ensureNamespace(n.Name)
	labels := n.LabelSet()
	newest := newestLabels(labels, n.PendingLabels)
	if s.known && slices.Equal(s.labels, labels) && slices.Equal(s.newest, newest) {
		return
	}
	t.relabelNamespace(s, labels, newest)
}

// DeleteNamespace removes a namespace. Pods that remain in it lose their identity.
func (t *Table) DeleteNamespace(name string) {
	if s := t.namespaces[name]; s != nil && s.known {
		t.relabelNamespace(s, nil, nil)
		t.pruneNamespace(s)
	}
}

// ReplaceNamespaces replaces all namespaces in the table.
func (t *Table) ReplaceNamespaces(all []Namespace) {
	keep := make(map[string]struct{}, len(all))
	for _, n := range all {
		keep[n.Name] = struct{}{}
		t.PutNamespace(n)
	}
	for _, name := range slices.Collect(maps.Keys(t.namespaces)) {
		if _, ok := keep[name]; !ok {
			t.DeleteNamespace(name)
		}
	}
}

// relabelNamespace sets a namespace's labels, and recomputes the identities of all its pods. Empty labels mark the
// namespace as unknown, because a known namespace always has at least NameLabel.
func (t *Table) relabelNamespace(s *namespaceState, labels, newest Labels) {
	old := s.entries
	for e := range old {
		for _, r := range e.pods {
			t.markRelabeled(r)
		}
	}
	if s.known {
		for e := range old {
			t.retractIdentity(e)
		}
	}
	for e := range old {
		delete(t.entries, e.id.Key())
	}
	s.entries = map[*identityEntry]struct{}{}
	s.labels, s.newest = labels, newest
	s.known = len(labels) > 0
	for e := range old {
		n := t.ensureEntry(s, e.id.labels, e.id.Newest().labels, e.id.ports)
		n.pods = e.pods
		for _, r := range n.pods {
			r.entry = n
			t.markPodChanged(r.key())
			t.markAddressesChanged(r.addresses)
		}
	}
}

// SetLocalAllocation records that this node allocated an IP to a pod. The record takes precedence over pod statuses and
// over other nodes' announcements. The IP has no identity while the table lacks that pod, or has it with a different
// UID.
func (t *Table) SetLocalAllocation(a netip.Addr, p PodRef) {
	if t.localAllocations[a] == p {
		return
	}
	t.DeleteLocalAllocation(a)
	t.localAllocations[a] = p
	t.localIPsByPod[p.Pod] = append(t.localIPsByPod[p.Pod], a)
	t.changes.Addresses[a] = struct{}{}
}

// DeleteLocalAllocation deletes the record that SetLocalAllocation made for an IP, if there is one.
func (t *Table) DeleteLocalAllocation(a netip.Addr) {
	p, ok := t.localAllocations[a]
	if !ok {
		return
	}
	delete(t.localAllocations, a)
	t.localIPsByPod[p.Pod] = slices.DeleteFunc(t.localIPsByPod[p.Pod], func(x netip.Addr) bool { return x == a })
	if len(t.localIPsByPod[p.Pod]) == 0 {
		delete(t.localIPsByPod, p.Pod)
	}
	t.changes.Addresses[a] = struct{}{}
}
