package identity

import (
	"net/netip"
	"slices"
	"time"
	"unique"
)

// Hint is a node's announcement that it has assigned IPs from its pod CIDRs to the pod in Pin. It arrives before the
// API server reports the IPs. A zero Pin means that the IPs were released. Among one node's hints for an IP, the
// highest Sequence wins.
type Hint struct {
	Pin
	Node      string
	Addresses []netip.Addr
	Sequence  uint64
	Until     time.Time
}

// maxHintsPerNode limits the number of IPs for which one node's hints are stored.
const maxHints = 1024

// addressHint is the latest hint for one IP.
type word struct {
	pin      Pin
	node     unique.Handle[string]
	sequence uint64
	until    time.Time
}

// Hint assigns IPs to a pod until its status lists IPs, the pod terminates or is deleted, a later hint reassigns them,
// or the hint expires. It applies only if the API server shows the pod on that node with that UID. A hint that arrives
// before its pod is stored, up to a limit per node. As with IPs from a pod's status, the newest pod wins a conflict.
func (t *Table) Hint(h Hint) {
	if h.Node == "" || (h.Pod == PodKey{}) != (h.UID == "") {
		return
	}
	w := word{h.Pin, unique.Make(h.Node), h.Sequence, h.Until}
	if r := t.pods[h.Pod]; r != nil && r.hasStatusIPs && r.uid == h.UID {
		w.pin = Pin{}
	}
	for _, a := range h.Addresses {
		old, known := t.words[a]
		same := known && old.node == w.node
		if same && old.sequence >= w.sequence || !same && t.spoken[w.node] >= maxHints {
			continue
		}
		t.unsay(a)
		t.words[a] = w
		t.spoken[w.node]++
		if w.pin != (Pin{}) {
			t.hinted[w.pin] = append(t.hinted[w.pin], a)
		}
		t.rehint(old.pin)
	}
	t.rehint(w.pin)
}

// DropHints deletes the hints that have expired by now.
func (t *Table) DropHints(now time.Time) {
	for a, w := range t.words {
		if !w.until.After(now) {
			t.unsay(a)
			t.rehint(w.pin)
		}
	}
}

// Stated reports whether the pod's status lists IPs.
func (t *Table) Stated(p Pin) bool {
	r := t.pods[p.Pod]
	return r != nil && r.hasStatusIPs && r.uid == p.UID
}

// deleteHint deletes the stored hint for an IP.
func (t *Table) unsay(a netip.Addr) {
	w, known := t.words[a]
	if !known {
		return
	}
	delete(t.words, a)
	if t.spoken[w.node]--; t.spoken[w.node] == 0 {
		delete(t.spoken, w.node)
	}
	t.hinted[w.pin] = slices.DeleteFunc(t.hinted[w.pin], func(x netip.Addr) bool { return x == a })
	if len(t.hinted[w.pin]) == 0 {
		delete(t.hinted, w.pin)
	}
}

// clearHints turns all hints for a pod into releases. They stay stored, so that a delayed hint with a lower sequence is
// still rejected.
func (t *Table) clearHints(p Pin) {
	for _, a := range t.hinted[p] {
		w := t.words[a]
		w.pin = Pin{}
		t.words[a] = w
	}
	delete(t.hinted, p)
}

// hintedAddresses returns, sorted, the IPs that node has announced for the pod.
func (t *Table) hints(p Pin, node unique.Handle[string]) []netip.Addr {
	var out []netip.Addr
	for _, a := range t.hinted[p] {
		if t.words[a].node == node {
			out = append(out, a)
		}
	}
	slices.SortFunc(out, netip.Addr.Compare)
	return out
}

// applyHints updates a pod's IPs from the stored hints, unless its status lists IPs.
func (t *Table) rehint(p Pin) {
	r := t.pods[p.Pod]
	if r == nil || r.hasStatusIPs || r.uid != p.UID {
		return
	}
	if addresses := t.hints(p, r.node); !slices.Equal(r.addresses, addresses) {
		t.unclaim(r)
		r.addresses = addresses
		t.claim(r)
	}
}
