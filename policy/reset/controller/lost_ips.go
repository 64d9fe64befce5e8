package controller

import (
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/reset"
)

// A reboot clears a node's conntrack table, so CNI DEL on that node cannot find and reset the peers of its pods. Every
// other node therefore scans its own table for connections to the pods' former IPs, with or without policies. The
// same applies to a deleted Node, whose machine may have been terminated without any DEL.
//
// A scan follows lostScanDelay after each of these events, except for nodes of another CNI plugin:
//   - A pod's status replaces an IP, or a Node's boot ID changes.
//   - A Node is deleted, or this agent restarts while it retains a deleted Node's pod CIDR.
//
// The Watcher records the connections to the lost IPs, and looks each IP up again after every write:
//   - The IP of a node, of a local pod, or of a pod whose Node has the IP is treated like any other.
//   - If the pod's Node is deleted or has another pod CIDR, its connections wait, because the Node may register again.
//   - If the IP is announced, or is in the status of a pod whose labels wait, they wait, because the pod may be
//     running.
//   - The connections of a vacant IP are reset after lostDelay, once the watch of pods is confirmed as of the start of
//     that time.
//
// The record does not depend on the pod CIDR after the scan, so a new Node may reuse the CIDR meanwhile.
const (
	// lostScanDelay lets a rebooted node and its returning pods share a scan.
	lostScanDelay = 15 * time.Second
	// lateScanDelay is the time from a reboot until a last scan, for the pods that the node deletes and does not
	// restart.
	lateScanDelay = 5 * time.Minute
	// lostDelay is how long a connection's lost IP must stay without a pod. It covers a renewal of a new pod's
	// announcement.
	lostDelay = 15 * time.Second
)

// Boot is one boot of another node.
type Boot struct {
	ID       string // empty if it is unknown
	PodCIDRs []netip.Prefix
}

// reboot has the pod CIDRs of a node that has recently rebooted.
type reboot struct {
	podCIDRs []netip.Prefix
	lastScan time.Time
}

// lostIPs holds the IPs whose pod may have ended without a reset of its peers.
type lostIPs struct {
	replaced     map[netip.Addr]bool
	vacatedCIDRs []netip.Prefix // the pod CIDRs of the Nodes that were deleted since the last scan
	reboots      []reboot       // oldest first
	scanAt       time.Time      // for the additions since the last scan
}

// SetBoots must be called with the current boots of all other nodes, by name, whenever they change. It never blocks.
func (w *Watcher) SetBoots(boots map[string]Boot) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for name, b := range boots {
		if previous := w.boots[name].ID; previous != "" && b.ID != "" && previous != b.ID {
			w.events.rebooted = append(w.events.rebooted, b)
			task.Wake(w.wakeup)
		}
	}
	w.boots = boots
}

func (l *lostIPs) add(replaced []netip.Addr, vacated []netip.Prefix, rebooted []Boot) {
	if len(replaced)+len(vacated)+len(rebooted) == 0 {
		return
	}
	l.scanAt = earlier(l.scanAt, time.Now().Add(lostScanDelay))
	l.replaced = addAll(l.replaced, replaced)
	l.vacatedCIDRs = append(l.vacatedCIDRs, vacated...)
	for _, b := range rebooted {
		l.reboots = slices.DeleteFunc(l.reboots, func(r reboot) bool { return slices.Equal(r.podCIDRs, b.PodCIDRs) })
		l.reboots = append(l.reboots, reboot{b.PodCIDRs, time.Now().Add(lateScanDelay)})
	}
}

// nextScan returns when the next scan is due, or the zero time.
func (l *lostIPs) nextScan() time.Time {
	if len(l.reboots) == 0 {
		return l.scanAt
	}
	return earlier(l.scanAt, l.reboots[0].lastScan)
}

func (l *lostIPs) isEmpty() bool { return len(l.replaced)+len(l.vacatedCIDRs)+len(l.reboots) == 0 }

func (l *lostIPs) has(a netip.Addr) bool {
	isRebooted := slices.ContainsFunc(l.reboots, func(r reboot) bool { return supernet.AnyContains(r.podCIDRs, a) })
	return l.replaced[a] || isRebooted || supernet.AnyContains(l.vacatedCIDRs, a)
}

// of returns the lost IP of a conntrack entry whose other end waits, or the zero IP.
func (l *lostIPs) of(c conntrack.Connection) netip.Addr {
	for _, a := range []netip.Addr{c.ClientIP, c.ServerIP} {
		if l.has(a) && len(withoutIP(reset.WaitingEnds(c), a)) > 0 {
			return a
		}
	}
	return netip.Addr{}
}

// withoutIP removes the ends that have an IP from a list.
func withoutIP(ends []reset.End, a netip.Addr) []reset.End {
	return slices.DeleteFunc(ends, func(e reset.End) bool { return e.Local.Addr() == a })
}

// scanned forgets what needs no scan after the one that started at the given time.
func (l *lostIPs) scanned(start time.Time) {
	l.replaced, l.vacatedCIDRs = nil, nil
	l.scanAt = time.Time{}
	l.reboots = slices.DeleteFunc(l.reboots, func(r reboot) bool { return r.lastScan.Before(start.Add(lostScanDelay)) })
}

// occupancy is what has become of a lost IP.
type occupancy int

const (
	vacant   occupancy = iota
	occupied           // by a pod or a node
	// unsettled means that a later change decides: the IP's pod has not reached the rules yet, or has outlived its
	// Node, which may register again.
	unsettled
)

// occupancyOf looks an IP up in the pods' statuses, the announcements and the Nodes.
func occupancyOf(c *compile.Compiler, a netip.Addr, withheld map[netip.Addr]bool) occupancy {
	part := c.ClusterSubset(a)
	isNodeIP := func(n policy.Node) bool { return slices.Contains(n.MeshIPs, a) || slices.Contains(n.AllIPs(), a) }
	switch {
	case c.IsOutsidePodCIDRs(a):
		return unsettled
	case len(part.Pods) > 0, slices.ContainsFunc(part.Nodes, isNodeIP), c.HasIPConflict(compile.Attachment{Addresses: []netip.Addr{a}}):
		return occupied
	case c.IsAnnounced(a), withheld[a]:
		return unsettled
	}
	return vacant
}

// addAll adds IPs to a set, which may be nil, and returns the set.
func addAll(set map[netip.Addr]bool, all []netip.Addr) map[netip.Addr]bool {
	for _, a := range all {
		if set == nil {
			set = map[netip.Addr]bool{}
		}
		set[a] = true
	}
	return set
}
