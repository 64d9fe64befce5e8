package identity

import (
	"net/netip"
	"slices"
	"time"
	"unique"
)

// Announcement says that a node has assigned IPs from its pod CIDRs to a pod. It arrives before the API server
// reports the IPs. The embedded PodRef identifies the pod; if it is zero, the IPs were released.
// Among one node's announcements for an IP, the highest Sequence wins.
type Announcement struct {
	PodRef
	Node      string
	Addresses []netip.Addr
	Sequence  uint64
	Expires   time.Time
}

// maxAnnouncementsPerNode limits the number of IPs for which announcements from one node are stored. IPs that a
// known pod has are exempt, so that the limit never preserves an outdated identity.
const maxAnnouncementsPerNode = 1024

// ipAnnouncement is the latest announcement for one IP.
type ipAnnouncement struct {
	pod      PodRef // zero if the IP was released, or if the announcement is settled
	node     unique.Handle[string]
	sequence uint64
	expires  time.Time
	lastPod  uint64 // hashUID of the last pod that had the IP, as of this announcement
	// settled means that the pods' statuses have caught up with the announcement. It then only rejects older
	// announcements.
	settled bool
}

// overrides reports whether the announcement denies that the pod r, which may be nil, has the announcement's IP.
func (announced ipAnnouncement) overrides(r *podRecord) bool {
	if r == nil || announced.settled || announced.pod == r.ref() {
		return false
	}
	// An assignment also overrides another node's pod, because a deleted Node's pod CIDR passes to a new node. Queries
	// do not repair the loss of such an assignment, because they go to the previous pod's node.
	return announced.node == r.node || announced.pod != PodRef{}
}

// PutAnnouncement applies a node's announcement. The IPs no longer belong to any other pod of that node, whatever the
// pod's status lists. That lasts until the statuses have caught up, a later announcement replaces this one, or it
// expires. An assignment also takes the IPs from other nodes' pods, so the caller must check them against the node's
// pod CIDRs.
//
// The named pod gets the IPs only if the API server shows it on the announcing node with the same UID. An announcement
// that arrives before its pod is stored for later, up to a limit per node.
func (t *Table) PutAnnouncement(h Announcement) {
	if h.Node == "" || (h.Pod == PodKey{}) != (h.UID == "") {
		return
	}
	for _, a := range h.Addresses {
		announced := ipAnnouncement{pod: h.PodRef, node: unique.Make(h.Node), sequence: h.Sequence, expires: h.Expires}
		if t.acceptsAnnouncement(a, announced) {
			t.storeAnnouncement(a, announced)
		}
	}
}

func (t *Table) acceptsAnnouncement(a netip.Addr, announced ipAnnouncement) bool {
	if old := t.announcementByIP[a]; old.node == announced.node {
		return announced.sequence > old.sequence
	}
	return t.announcementsPerNode[announced.node] < maxAnnouncementsPerNode || t.ownerByAddress[a] != nil
}

func (t *Table) storeAnnouncement(a netip.Addr, announced ipAnnouncement) {
	old, owner := t.announcementByIP[a], t.owner(a)
	t.deleteAnnouncement(a)
	switch {
	case announced.pod != PodRef{}:
		announced.lastPod = hashUID(announced.pod.UID)
		t.announcedIPsByPod[announced.pod] = append(t.announcedIPsByPod[announced.pod], a)
	case owner != nil:
		announced.lastPod = hashUID(owner.uid)
	default:
		announced.lastPod = old.lastPod
	}
	t.announcementByIP[a] = announced
	t.announcementsPerNode[announced.node]++
	t.changes.Addresses[a] = struct{}{}
	t.applyAnnouncements(old.pod)
	t.applyAnnouncements(announced.pod)
	t.settleIfReported(a)
}

// owner returns the pod that has an IP according to statuses and announcements, or nil.
func (t *Table) owner(a netip.Addr) *podRecord {
	announced, newest := t.announcementByIP[a], t.ownerByAddress[a]
	if !announced.overrides(newest) {
		return newest
	}
	for _, r := range t.olderPodsByAddress[a] {
		if r.node == announced.node && r.ref() == announced.pod {
			return r
		}
	}
	return nil
}

// IsReleased reports whether the stored announcement for an IP says that it was released, and no pod has it since.
func (t *Table) IsReleased(a netip.Addr) bool {
	announced, known := t.announcementByIP[a]
	return known && !announced.settled && announced.pod == PodRef{} && t.Lookup(a) == nil
}

// IsAnnounced reports whether the stored announcement for an IP assigns it to a pod, which the table may not have yet.
func (t *Table) IsAnnounced(a netip.Addr) bool { return t.announcementByIP[a].pod != PodRef{} }

// ExpireAnnouncements deletes the announcements that have expired by now. podsAsOf is the last time at which the
// table's pods are known to have been current. An announcement that differs from the statuses expires by that time
// instead, so it outlasts an outage of the API server.
func (t *Table) ExpireAnnouncements(now, podsAsOf time.Time) {
	for a, announced := range t.announcementByIP {
		asOf := now
		if announced.pod != (PodRef{}) || announced.overrides(t.ownerByAddress[a]) {
			asOf = podsAsOf
		}
		if !announced.expires.After(asOf) {
			t.deleteAnnouncement(a)
			t.applyAnnouncements(announced.pod)
		}
	}
}

// StatusIPs returns the IPs that the pod's status lists. The caller must not modify them.
func (t *Table) StatusIPs(p PodRef) []netip.Addr {
	r := t.pods[p.Pod]
	if r == nil || r.uid != p.UID {
		return nil
	}
	return r.statusIPs()
}

// deleteAnnouncement deletes the stored announcement for an IP.
func (t *Table) deleteAnnouncement(a netip.Addr) {
	announced, known := t.announcementByIP[a]
	if !known {
		return
	}
	delete(t.announcementByIP, a)
	if t.announcementsPerNode[announced.node]--; t.announcementsPerNode[announced.node] == 0 {
		delete(t.announcementsPerNode, announced.node)
	}
	t.disableAnnouncement(a, announced)
}

// disableAnnouncement removes the stored announcement for an IP from its pod's announcements, and records a change of
// the IP's owner.
func (t *Table) disableAnnouncement(a netip.Addr, announced ipAnnouncement) {
	if announced.overrides(t.ownerByAddress[a]) {
		t.changes.Addresses[a] = struct{}{}
	}
	t.announcedIPsByPod[announced.pod] = slices.DeleteFunc(t.announcedIPsByPod[announced.pod], func(x netip.Addr) bool { return x == a })
	if len(t.announcedIPsByPod[announced.pod]) == 0 {
		delete(t.announcedIPsByPod, announced.pod)
	}
}

// settleAnnouncements settles the announcements that r's status has caught up with. before holds the IPs of the pod's
// previous status. After a withdrawal, the statuses have caught up once a different pod's status starts to list the IP,
// because that pod's assignment was lost.
func (t *Table) settleAnnouncements(r *podRecord, before []netip.Addr) {
	for _, a := range r.statusIPs() {
		announced := t.announcementByIP[a]
		released := announced.pod == PodRef{} && announced.overrides(r)
		if released && announced.lastPod != hashUID(r.uid) && !slices.Contains(before, a) {
			t.settleAnnouncement(a) // r is the IP's next pod, and its announcement was lost
		}
		t.settleIfReported(a)
	}
}

// settleIfReported settles the announcement for an IP if its pod's status lists the IP, and no other status does.
func (t *Table) settleIfReported(a netip.Addr) {
	if slices.Contains(t.StatusIPs(t.announcementByIP[a].pod), a) && len(t.olderPodsByAddress[a]) == 0 {
		t.settleAnnouncement(a)
	}
}

func (t *Table) settleAnnouncement(a netip.Addr) {
	announced, known := t.announcementByIP[a]
	if !known {
		return
	}
	t.disableAnnouncement(a, announced)
	announced.pod, announced.settled = PodRef{}, true
	t.announcementByIP[a] = announced
}

// withAnnouncedIPs returns a copy of statusIPs, followed by the other IPs that node has announced for the pod.
func (t *Table) withAnnouncedIPs(statusIPs []netip.Addr, p PodRef, node unique.Handle[string]) []netip.Addr {
	out := slices.Clone(statusIPs)
	for _, a := range t.announcedIPsByPod[p] {
		if t.announcementByIP[a].node == node && !slices.Contains(statusIPs, a) {
			out = append(out, a)
		}
	}
	slices.SortFunc(out[len(statusIPs):], netip.Addr.Compare)
	return out
}

// applyAnnouncements updates a pod's IPs from the stored announcements.
func (t *Table) applyAnnouncements(p PodRef) {
	r := t.pods[p.Pod]
	if r == nil || r.uid != p.UID {
		return
	}
	addresses := t.withAnnouncedIPs(r.statusIPs(), p, r.node)
	if !slices.Equal(r.addresses, addresses) {
		t.releaseAddresses(r)
		r.addresses = addresses
		t.assignAddresses(r)
	}
}
