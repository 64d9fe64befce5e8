package identity

import (
	"net/netip"
	"slices"
	"time"
	"unique"
)

// Hint is a node's announcement that it has assigned IPs from its pod CIDRs to a pod. It arrives before the API server
// reports the IPs. The embedded Pin identifies the pod; if it is zero, the hint announces that the IPs were released.
// Among one node's hints for an IP, the highest Sequence wins.
type Hint struct {
	Pin
	Node      string
	Addresses []netip.Addr
	Sequence  uint64
	Until     time.Time
}

// maxHintsPerNode limits the number of IPs for which hints (pod IP announcements) from one node are stored. IPs that a
// known pod has are exempt, so that the limit never preserves an outdated identity.
const maxHintsPerNode = 1024

// addressHint is the latest hint (pod IP announcement) for one IP.
type addressHint struct {
	pod      Pin // zero if the IP was released, or if the hint is settled
	node     unique.Handle[string]
	sequence uint64
	expires  time.Time
	lastPod  uint64 // hashUID of the last pod that had the IP, as of this hint
	// settled means that the pods' statuses have caught up with the hint. It then only rejects older hints.
	settled bool
}

// overrides reports whether the hint denies that the pod r, which may be nil, has the hint's IP.
func (w addressHint) overrides(r *podRecord) bool {
	if r == nil || w.settled || w.pod == r.pin() {
		return false
	}
	// An assignment also overrides another node's pod, because a deleted Node's pod CIDR passes to a new node.
	return w.node == r.node || w.pod != Pin{}
}

// Hint applies a node's announcement. The IPs no longer belong to any other pod of that node, whatever the pod's status
// lists. That lasts until the statuses have caught up, a later hint replaces the hint, or the hint expires. An
// assignment also takes the IPs from other nodes' pods, so the caller must check them against the node's pod CIDRs.
//
// The named pod gets the IPs only if the API server shows it on the announcing node with the same UID. A hint that
// arrives before its pod is stored for later, up to a limit per node.
func (t *Table) Hint(h Hint) {
	if h.Node == "" || (h.Pod == PodKey{}) != (h.UID == "") {
		return
	}
	for _, a := range h.Addresses {
		w := addressHint{pod: h.Pin, node: unique.Make(h.Node), sequence: h.Sequence, expires: h.Until}
		if t.acceptsHint(a, w) {
			t.putHint(a, w)
		}
	}
}

func (t *Table) acceptsHint(a netip.Addr, w addressHint) bool {
	if old := t.hintByAddress[a]; old.node == w.node {
		return w.sequence > old.sequence
	}
	return t.hintCountByNode[w.node] < maxHintsPerNode || t.ownerByAddress[a] != nil
}

func (t *Table) putHint(a netip.Addr, w addressHint) {
	old, owner := t.hintByAddress[a], t.owner(a)
	t.deleteHint(a)
	switch {
	case w.pod != Pin{}:
		w.lastPod = hashUID(w.pod.UID)
		t.hintedByPod[w.pod] = append(t.hintedByPod[w.pod], a)
	case owner != nil:
		w.lastPod = hashUID(owner.uid)
	default:
		w.lastPod = old.lastPod
	}
	t.hintByAddress[a] = w
	t.hintCountByNode[w.node]++
	t.changes.Addresses[a] = struct{}{}
	t.applyHints(old.pod)
	t.applyHints(w.pod)
	t.settleIfReported(a)
}

// owner returns the pod that has an IP according to statuses and hints, or nil.
func (t *Table) owner(a netip.Addr) *podRecord {
	w, newest := t.hintByAddress[a], t.ownerByAddress[a]
	if !w.overrides(newest) {
		return newest
	}
	for _, r := range t.olderPodsByAddress[a] {
		if r.node == w.node && r.pin() == w.pod {
			return r
		}
	}
	return nil
}

// Released reports whether the stored hint for an IP says that it was released, and no pod has it since.
func (t *Table) Released(a netip.Addr) bool {
	w, known := t.hintByAddress[a]
	return known && !w.settled && w.pod == Pin{} && t.Lookup(a) == nil
}

// Announced reports whether the stored hint for an IP assigns it to a pod, which the table may not have yet.
func (t *Table) Announced(a netip.Addr) bool { return t.hintByAddress[a].pod != Pin{} }

// ExpireHints deletes the hints that have expired by now. podsAsOf is the last time at which the table's pods are known
// to have been current. A hint that differs from the statuses expires by that time instead, so it outlasts an outage of
// the API server.
func (t *Table) ExpireHints(now, podsAsOf time.Time) {
	for a, w := range t.hintByAddress {
		asOf := now
		if w.pod != (Pin{}) || w.overrides(t.ownerByAddress[a]) {
			asOf = podsAsOf
		}
		if !w.expires.After(asOf) {
			t.deleteHint(a)
			t.applyHints(w.pod)
		}
	}
}

// StatusIPs returns the IPs that the pod's status lists. The caller must not modify them.
func (t *Table) StatusIPs(p Pin) []netip.Addr {
	r := t.pods[p.Pod]
	if r == nil || r.uid != p.UID {
		return nil
	}
	return r.statusIPs()
}

// deleteHint deletes the stored hint for an IP.
func (t *Table) deleteHint(a netip.Addr) {
	w, known := t.hintByAddress[a]
	if !known {
		return
	}
	delete(t.hintByAddress, a)
	if t.hintCountByNode[w.node]--; t.hintCountByNode[w.node] == 0 {
		delete(t.hintCountByNode, w.node)
	}
	t.disableHint(a, w)
}

// disableHint removes the hint w for an IP from its pod's hints, and records a change of the IP's owner.
func (t *Table) disableHint(a netip.Addr, w addressHint) {
	if w.overrides(t.ownerByAddress[a]) {
		t.changes.Addresses[a] = struct{}{}
	}
	t.hintedByPod[w.pod] = slices.DeleteFunc(t.hintedByPod[w.pod], func(x netip.Addr) bool { return x == a })
	if len(t.hintedByPod[w.pod]) == 0 {
		delete(t.hintedByPod, w.pod)
	}
}

// settleHints settles the hints that r's status has caught up with. before holds the IPs of the pod's previous status.
func (t *Table) settleHints(r *podRecord, before []netip.Addr) {
	for _, a := range r.statusIPs() {
		w := t.hintByAddress[a]
		released := w.pod == Pin{} && w.overrides(r)
		if released && w.lastPod != hashUID(r.uid) && !slices.Contains(before, a) {
			t.settleHint(a) // r is the IP's next pod, and its announcement was lost
		}
		t.settleIfReported(a)
	}
}

// settleIfReported settles the hint for an IP if its pod's status lists the IP, and no other status does.
func (t *Table) settleIfReported(a netip.Addr) {
	if slices.Contains(t.StatusIPs(t.hintByAddress[a].pod), a) && len(t.olderPodsByAddress[a]) == 0 {
		t.settleHint(a)
	}
}

func (t *Table) settleHint(a netip.Addr) {
	w, known := t.hintByAddress[a]
	if !known {
		return
	}
	t.disableHint(a, w)
	w.pod, w.settled = Pin{}, true
	t.hintByAddress[a] = w
}

// withHintedAddresses returns a copy of statusIPs, followed by the other IPs that node has announced for the pod.
func (t *Table) withHintedAddresses(statusIPs []netip.Addr, p Pin, node unique.Handle[string]) []netip.Addr {
	out := slices.Clone(statusIPs)
	for _, a := range t.hintedByPod[p] {
		if t.hintByAddress[a].node == node && !slices.Contains(statusIPs, a) {
			out = append(out, a)
		}
	}
	slices.SortFunc(out[len(statusIPs):], netip.Addr.Compare)
	return out
}

// applyHints updates a pod's IPs from the stored hints.
func (t *Table) applyHints(p Pin) {
	r := t.pods[p.Pod]
	if r == nil || r.uid != p.UID {
		return
	}
	addresses := t.withHintedAddresses(r.statusIPs(), p, r.node)
	if !slices.Equal(r.addresses, addresses) {
		t.releaseAddresses(r)
		r.addresses = addresses
		t.assignAddresses(r)
	}
}
