package veth

import (
	"context"
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/linux/linkwatch"
)

// Watch reads the host-side veths, and signals when one of them or the node's forwarding sysctls may have changed. It
// is bound to the network namespace in which it was created.
type Watch struct {
	links        *Links
	handle       *netlink.Handle
	events       *linkwatch.Watcher
	namesByIndex atomic.Pointer[map[int]string] // host-side veth names by interface index, as of the last Read

	sysctls       map[int]map[string]string // the sysctls that Read has read, by interface index
	lastOverflows uint64                    // the watcher's overflow count at the last Read

	mu             sync.Mutex
	changedIndexes map[int]bool // the interfaces of the relevant notifications since the last Read
}

// Watch subscribes to rtnetlink notifications. Changes from this point on are signaled once Run is called.
func (l *Links) Watch() (*Watch, error) { return l.watchGroups(watchedGroups()) }

// watchedGroups returns the rtnetlink multicast groups that a Watch subscribes to.
func watchedGroups() []uint {
	return []uint{
		unix.RTNLGRP_LINK, unix.RTNLGRP_NEIGH, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV4_NETCONF, unix.RTNLGRP_IPV6_NETCONF,
	}
}

func (l *Links) watchGroups(groups []uint) (*Watch, error) {
	handle, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open rtnetlink: %w", err)
	}
	// Strict checking makes the kernel apply dump filters. Kernels before 4.20 lack it, and return unfiltered dumps.
	_ = handle.SetStrictCheck(true)
	events, err := linkwatch.Open(groups...)
	if err != nil {
		handle.Close()
		return nil, fmt.Errorf("watch interfaces: %w", err)
	}
	return &Watch{links: l, handle: handle, events: events, changedIndexes: map[int]bool{}}, nil
}

// Changed returns a channel that receives after any process, including this one, may have changed a host-side veth. It
// supports only one consumer.
func (w *Watch) Changed() <-chan struct{} { return w.events.Changed() }

// Close closes the netlink sockets.
func (w *Watch) Close() error {
	w.handle.Close()
	return w.events.Close()
}

// Run reads rtnetlink notifications until ctx is canceled.
func (w *Watch) Run(ctx context.Context) error { return w.events.Run(ctx, w.recordChange) }

// ForgetSysctls makes the next Read read the sysctls of every veth. It must not be called during a Read.
func (w *Watch) ForgetSysctls() { w.sysctls = nil }

func (w *Watch) recordChange(m linkwatch.Message) bool {
	if !w.isRelevant(m) {
		return false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.changedIndexes[m.Index()] = true
	return true
}

// takeUnchangedSysctls empties w.sysctls, and returns the entries that no notification has outdated.
func (w *Watch) takeUnchangedSysctls() map[int]map[string]string {
	w.mu.Lock()
	defer w.mu.Unlock()
	unchanged, overflows := w.sysctls, w.events.Overflows()
	if overflows != w.lastOverflows || w.changedIndexes[linkwatch.AllLinks] {
		unchanged = nil
	}
	for index := range w.changedIndexes {
		delete(unchanged, index)
	}
	clear(w.changedIndexes)
	w.sysctls, w.lastOverflows = map[int]map[string]string{}, overflows
	return unchanged
}

// isRelevant reports whether a notification may concern a host-side veth. Two kinds of lost route are only visible
// indirectly. When a link goes down, the kernel flushes its routes without route notifications, so link changes are
// relevant. When a route is replaced, the kernel reports only the new route, so any replaced /32 or /128 route is
// relevant, whatever its interface.
func (w *Watch) isRelevant(m linkwatch.Message) bool {
	switch m.Header.Type {
	case unix.RTM_NEWLINK, unix.RTM_DELLINK:
		return w.isRelevantLinkChange(m)
	case unix.RTM_NEWNEIGH, unix.RTM_DELNEIGH:
		return w.isHostSideIndex(m.Index()) && mayBePodNeighbor(m)
	case unix.RTM_DELROUTE:
		return w.isHostSideIndex(m.Index())
	case unix.RTM_NEWROUTE:
		return m.Header.Flags&unix.NLM_F_REPLACE != 0 && isHostRoute(m.Data)
	case unix.RTM_NEWNETCONF:
		return m.Index() == linkwatch.AllLinks || w.isHostSideIndex(m.Index())
	}
	return false
}

// isRelevantLinkChange reports whether a host-side veth was added, deleted, renamed, set down or given another MAC
// address. It ignores carrier changes, which a pod can cause at will by setting its own end down and up.
func (w *Watch) isRelevantLinkChange(m linkwatch.Message) bool {
	name, known := m.LinkName(), w.hostSideName(m.Index())
	if !strings.HasPrefix(name, cni.HostVethPrefix) && known == "" {
		return false
	}
	mac, want := cni.MAC{}, cni.HostMAC()
	copy(mac[:], m.Attribute(unix.IFLA_ADDRESS))
	isUp := len(m.Data) >= unix.SizeofIfInfomsg && binary.NativeEndian.Uint32(m.Data[8:])&unix.IFF_UP != 0
	return m.Header.Type == unix.RTM_DELLINK || name != known || !isUp || mac != want
}

// hostSideName returns the name of the host-side veth with the given index as of the last Read, or "".
func (w *Watch) hostSideName(index int) string {
	if ours := w.namesByIndex.Load(); ours != nil {
		return (*ours)[index]
	}
	return ""
}

func (w *Watch) isHostSideIndex(index int) bool { return w.hostSideName(index) != "" }

// mayBePodNeighbor reports whether a neighbor notification may concern a pod IP. It excludes the multicast and
// link-local entries that the kernel creates by itself and flushes when the pod's end goes down.
func mayBePodNeighbor(m linkwatch.Message) bool {
	addr, _ := netip.AddrFromSlice(m.Attribute(unix.NDA_DST))
	return !addr.IsMulticast() && !addr.IsLinkLocalUnicast()
}

// isHostRoute reports whether a route message has a /32 or /128 destination.
func isHostRoute(data []byte) bool {
	if len(data) < unix.SizeofRtMsg {
		return false
	}
	family, bits := data[0], data[1]
	return family == unix.AF_INET && bits == 32 || family == unix.AF_INET6 && bits == 128
}
