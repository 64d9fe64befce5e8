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

// maxHintsPerNode limits the number of IPs for which hints (pod IP announcements) from one node are stored.
const maxHintsPerNode = 1024

// addressHint is the latest hint (pod IP announcement) for one IP.
type addressHint struct {
	pod      Pin
	node     unique.Handle[string]
	sequence uint64
	expires  time.Time
}

// Hint applies a node's announcement, which assigns IPs to a pod. The assignment lasts until the pod's status lists
// IPs, the pod terminates or is deleted, a later hint reassigns the IPs, or the hint expires.
//
// A hint takes effect only if the API server shows the pod on the announcing node with the same UID. A hint that
// arrives before its pod is stored for later, up to a limit per node. If two pods have the same IP, the newer pod wins.
func (t *Table) Hint(h Hint) {
	if h.Node == "" || (h.Pod == PodKey{}) != (h.UID == "") {
		return
	}
	w := addressHint{h.Pin, unique.Make(h.Node), h.Sequence, h.Until}
	if r := t.pods[h.Pod]; r != nil && r.hasStatusIPs && r.uid == h.UID {
		w.pod = Pin{}
	}
	for _, a := range h.Addresses {
		old, known := t.hintByAddress[a]
		same := known && old.node == w.node
		if same && old.sequence >= w.sequence || !same && t.hintCountByNode[w.node] >= maxHintsPerNode {
			continue
		}
		t.deleteHint(a)
		t.hintByAddress[a] = w
		t.hintCountByNode[w.node]++
		if w.pod != (Pin{}) {
			t.hintedByPod[w.pod] = append(t.hintedByPod[w.pod], a)
		}
		t.applyHints(old.pod)
	}
	t.applyHints(w.pod)
}

// DropHints deletes the hints that have expired by now.
func (t *Table) DropHints(now time.Time) {
	for a, w := range t.hintByAddress {
		if !w.expires.After(now) {
			t.deleteHint(a)
			t.applyHints(w.pod)
		}
	}
}

// Stated reports whether the pod's status lists IPs.
func (t *Table) Stated(p Pin) bool {
	r := t.pods[p.Pod]
	return r != nil && r.hasStatusIPs && r.uid == p.UID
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
	t.hintedByPod[w.pod] = slices.DeleteFunc(t.hintedByPod[w.pod], func(x netip.Addr) bool { return x == a })
	if len(t.hintedByPod[w.pod]) == 0 {
		delete(t.hintedByPod, w.pod)
	}
}

// clearHints detaches all stored hints from the pod p, as if the IPs had been released. The hints are not deleted, so
// that a delayed hint with a lower sequence number is still rejected.
func (t *Table) clearHints(p Pin) {
	for _, a := range t.hintedByPod[p] {
		w := t.hintByAddress[a]
		w.pod = Pin{}
		t.hintByAddress[a] = w
	}
	delete(t.hintedByPod, p)
}

// hintedAddresses returns, sorted, the IPs that node has announced for the pod.
func (t *Table) hintedAddresses(p Pin, node unique.Handle[string]) []netip.Addr {
	var out []netip.Addr
	for _, a := range t.hintedByPod[p] {
		if t.hintByAddress[a].node == node {
			out = append(out, a)
		}
	}
	slices.SortFunc(out, netip.Addr.Compare)
	return out
}

// applyHints updates a pod's IPs from the stored hints, unless its status lists IPs.
func (t *Table) applyHints(p Pin) {
	r := t.pods[p.Pod]
	if r == nil || r.hasStatusIPs || r.uid != p.UID {
		return
	}
	if addresses := t.hintedAddresses(p, r.node); !slices.Equal(r.addresses, addresses) {
		t.releaseAddresses(r)
		r.addresses = addresses
		t.assignAddresses(r)
	}
}
