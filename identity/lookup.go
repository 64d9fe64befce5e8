package identity

import (
	"iter"
	"net/netip"
	"slices"
)

// Lookup returns the identity of the pod that owns an IP, or nil.
func (t *Table) Lookup(a netip.Addr) *Identity {
	if p, ok := t.localAllocations[a]; ok {
		return t.LookupPod(p.Pod, p.UID)
	}
	return t.owner(a).identity()
}

// IsUsedByOtherPod reports whether a pod other than except has the IP a, according to the pod's status or its node's
// announcement. Local allocations recorded with Table.SetLocalAllocation are ignored.
func (t *Table) IsUsedByOtherPod(a netip.Addr, except PodKey) bool {
	other := func(r *podRecord) bool { return r.key() != except }
	return t.ownerByAddress[a] != nil && other(t.ownerByAddress[a]) || slices.ContainsFunc(t.olderPodsByAddress[a], other)
}

// LookupPod returns the pod's identity if it has the given UID, and nil otherwise. An empty UID matches any.
func (t *Table) LookupPod(k PodKey, uid string) *Identity {
	r := t.pods[k]
	if r == nil || uid != "" && r.uid != "" && uid != r.uid {
		return nil
	}
	return r.identity()
}

// Number returns the identity's number, or 0 if the table does not have the identity.
func (t *Table) Number(i *Identity) uint32 { return t.numbers.of(i.key) }

// Identities iterates over the identities of all pods in known namespaces.
func (t *Table) Identities() iter.Seq[*Identity] {
	return func(yield func(*Identity) bool) {
		for _, e := range t.entries {
			if e.namespace.known && !yield(e.id) {
				return
			}
		}
	}
}

// Addresses iterates over the IPs that have identity i.
func (t *Table) Addresses(i *Identity) iter.Seq[netip.Addr] {
	return func(yield func(netip.Addr) bool) {
		e := t.entries[i.key]
		if e == nil {
			return
		}
		for _, r := range e.pods {
			for _, a := range r.addresses {
				if t.Lookup(a) == i && !yield(a) {
					return
				}
			}
			for _, a := range t.localIPsByPod[r.key()] {
				if !slices.Contains(r.addresses, a) && t.Lookup(a) == i && !yield(a) {
					return
				}
			}
		}
	}
}

// Nodes iterates over the Pod.Node of each pod that has identity i.
func (t *Table) Nodes(i *Identity) iter.Seq[string] {
	return func(yield func(string) bool) {
		e := t.entries[i.key]
		if e == nil {
			return
		}
		for _, r := range e.pods {
			if !yield(r.node.Value()) {
				return
			}
		}
	}
}

// Counts returns the numbers of pods, namespaces and identities in the table.
func (t *Table) Counts() (pods, namespaces, identities int) {
	for _, s := range t.namespaces {
		if s.known {
			namespaces++
		}
	}
	return len(t.pods), namespaces, len(t.numbers.numberByKey)
}

func (t *Table) ensureNamespace(name string) *namespaceState {
	s := t.namespaces[name]
	if s == nil {
		s = &namespaceState{name: name, entries: map[*identityEntry]struct{}{}}
		t.namespaces[name] = s
	}
	return s
}

// pruneNamespace deletes a namespace's state once it has neither a Namespace object nor pods.
func (t *Table) pruneNamespace(s *namespaceState) {
	if !s.known && len(s.entries) == 0 {
		delete(t.namespaces, s.name)
	}
}

// ensureEntry returns the entry for an identity, creating it if needed. While the Namespace object is unknown, the
// entry gets no identity number and is not included in Changes.
func (t *Table) ensureEntry(s *namespaceState, labels, newest Labels, ports []NamedPort) *identityEntry {
	id := newIdentity(s.name, s.labels, labels, ports)
	id.setNewest(s.newest, newest)
	if e := t.entries[id.key]; e != nil {
		return e
	}
	e := &identityEntry{id: id, namespace: s}
	t.entries[id.key] = e
	s.entries[e] = struct{}{}
	if s.known {
		t.publishIdentity(e)
	}
	return e
}

func (t *Table) addToEntry(r *podRecord, e *identityEntry) {
	r.entry, r.indexInEntry = e, int32(len(e.pods))
	e.pods = append(e.pods, r)
}

// removeFromEntry removes a pod from its identity's entry, and deletes the entry if that was its last pod.
func (t *Table) removeFromEntry(r *podRecord) {
	e := r.entry
	last := e.pods[len(e.pods)-1]
	e.pods[r.indexInEntry], last.indexInEntry = last, r.indexInEntry
	e.pods[len(e.pods)-1] = nil
	e.pods = e.pods[:len(e.pods)-1]
	if len(e.pods) > 0 {
		return
	}
	if e.namespace.known {
		t.retractIdentity(e)
	}
	delete(t.entries, e.id.key)
	delete(e.namespace.entries, e)
	t.pruneNamespace(e.namespace)
}

// publishIdentity gives an identity its number, and records it as new in t.changes.
func (t *Table) publishIdentity(e *identityEntry) {
	t.changes.Added[e.id] = struct{}{}
	t.markRenumbered(t.numbers.add(e.id.key))
}

// retractIdentity frees an identity's number, and records it as removed in t.changes.
func (t *Table) retractIdentity(e *identityEntry) {
	moved := t.numbers.remove(e.id.key)
	delete(t.changes.Renumbered, e.id)
	if _, ok := t.changes.Added[e.id]; ok {
		delete(t.changes.Added, e.id)
	} else {
		t.changes.Removed[e.id] = struct{}{}
	}
	t.markRenumbered(moved)
}

func (t *Table) markRenumbered(keys []Key) {
	for _, k := range keys {
		e := t.entries[k]
		if _, fresh := t.changes.Added[e.id]; !fresh {
			t.changes.Renumbered[e.id] = struct{}{}
		}
	}
}

// assignAddresses makes r the owner of each of its IPs, unless a newer pod owns the IP. The older pod of a conflict is
// kept in t.olderPodsByAddress.
func (t *Table) assignAddresses(r *podRecord) {
	for _, a := range r.addresses {
		currentOwner := t.ownerByAddress[a]
		switch {
		case currentOwner == nil:
			t.ownerByAddress[a] = r
		case r.newerThan(currentOwner):
			t.ownerByAddress[a] = r
			t.olderPodsByAddress[a] = append(t.olderPodsByAddress[a], currentOwner)
		default:
			t.olderPodsByAddress[a] = append(t.olderPodsByAddress[a], r)
		}
	}
	t.markAddressesChanged(r.addresses)
}

func (t *Table) releaseAddresses(r *podRecord) {
	t.markAddressesChanged(r.addresses)
	for _, a := range r.addresses {
		rest := slices.DeleteFunc(t.olderPodsByAddress[a], func(c *podRecord) bool { return c == r })
		if t.ownerByAddress[a] == r {
			delete(t.ownerByAddress, a)
			if len(rest) > 0 {
				next := slices.MaxFunc(rest, compareOldestFirst)
				t.ownerByAddress[a] = next
				rest = slices.DeleteFunc(rest, func(c *podRecord) bool { return c == next })
			}
		}
		if len(rest) == 0 {
			delete(t.olderPodsByAddress, a)
		} else {
			t.olderPodsByAddress[a] = rest
		}
	}
}

func compareOldestFirst(a, b *podRecord) int {
	if a.newerThan(b) {
		return 1
	}
	return -1
}

// markPodChanged records in t.changes that a pod has changed, along with the IPs that this node allocated to it.
func (t *Table) markPodChanged(k PodKey) {
	t.changes.Pods[k] = struct{}{}
	t.markAddressesChanged(t.localIPsByPod[k])
}

// markRelabeled must be called before a pod gets another identity.
func (t *Table) markRelabeled(r *podRecord) {
	for _, a := range slices.Concat(r.addresses, t.localIPsByPod[r.key()]) {
		if !t.changes.Relabeled {
			t.changes.Relabeled, t.changes.BeforeRelabel = true, map[netip.Addr]*Identity{}
		}
		if _, saved := t.changes.BeforeRelabel[a]; !saved {
			t.changes.BeforeRelabel[a] = t.Lookup(a)
		}
	}
}

func (t *Table) markOrphaned(r *podRecord) {
	for _, a := range r.addresses {
		if t.owner(a) == r {
			t.changes.OrphanedIPs = append(t.changes.OrphanedIPs, a)
		}
	}
}

// markReplaced records the IPs that a pod's status has given up for others. The status may list none in between.
func (t *Table) markReplaced(old, r *podRecord) {
	former := old.statusIPs()
	if len(former) == 0 {
		former = t.formerIPs[r.key()]
	}
	delete(t.formerIPs, r.key())
	switch {
	case old.uid != r.uid || len(former) == 0:
	case r.statusCount > 0:
		for _, a := range former {
			if !slices.Contains(r.statusIPs(), a) {
				t.changes.ReplacedIPs = append(t.changes.ReplacedIPs, a)
			}
		}
	case r.node.Value() != "": // the pod has not terminated
		t.formerIPs[r.key()] = former
	}
}

func (t *Table) markAddressesChanged(as []netip.Addr) {
	for _, a := range as {
		t.changes.Addresses[a] = struct{}{}
	}
}

// Namespaces iterates over the names and labels of the known namespaces.
func (t *Table) Namespaces() iter.Seq2[string, Labels] {
	return func(yield func(string, Labels) bool) {
		for _, s := range t.namespaces {
			if s.known && !yield(s.name, s.labels) {
				return
			}
		}
	}
}

// IdentitiesIn iterates over the identities in a namespace. It yields nothing if the namespace is unknown.
func (t *Table) IdentitiesIn(namespace string) iter.Seq[*Identity] {
	return func(yield func(*Identity) bool) {
		s := t.namespaces[namespace]
		if s == nil || !s.known {
			return
		}
		for e := range s.entries {
			if !yield(e.id) {
				return
			}
		}
	}
}
