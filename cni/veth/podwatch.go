package veth

import (
	"context"
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/linux/linkwatch"
	"github.com/kithnet/kith/internal/linux/nldump"
)

// delayPerNotification is the pause after each notification. It limits the agent CPU time that a pod with NET_ADMIN can
// consume by changing its interfaces in a loop.
const delayPerNotification = time.Millisecond

// PodWatch signals changes to the pod side of veth pairs, which cause no notification for the host side. It uses a
// single socket in the host namespace, because a socket inside a pod's network namespace would keep that namespace
// alive.
type PodWatch struct {
	events *linkwatch.Watcher

	mu                 sync.Mutex
	changedHostIndexes map[int]bool // host-side interface indexes of the veth pairs whose pod side has changed
	// IDs (nsids) of the pod namespaces in which the gateway's neighbor entry was deleted, or a subnet changed
	changedNamespaces map[int]bool
	lastOverflowCount uint64 // the watcher's overflow count at the last TakeChanged
}

// WatchPods subscribes to changes of the pods' interfaces. Changes are queued until Run is called. It needs
// CAP_NET_BROADCAST.
func (l *Links) WatchPods() (*PodWatch, error) {
	events, err := linkwatch.Open(unix.RTNLGRP_LINK, unix.RTNLGRP_NEIGH, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR)
	if err != nil {
		return nil, fmt.Errorf("watch pod interfaces: %w", err)
	}
	if err := events.IncludePeerNamespaces(); err != nil {
		_ = events.Close()
		return nil, fmt.Errorf("watch pod interfaces: %w", err)
	}
	return &PodWatch{events: events, changedHostIndexes: map[int]bool{}, changedNamespaces: map[int]bool{}}, nil
}

// Run reads notifications until ctx is canceled, and then closes the watch.
func (w *PodWatch) Run(ctx context.Context) error { return w.events.Run(ctx, w.recordChange) }

// Changed returns a channel that receives when TakeChanged has new changes. It supports only one consumer.
func (w *PodWatch) Changed() <-chan struct{} { return w.events.Changed() }

func (w *PodWatch) recordChange(m linkwatch.Message) bool {
	time.Sleep(delayPerNotification)
	if isGatewayDeletion(m) || isSubnetChange(m) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.changedNamespaces[m.NamespaceID] = true
		return true
	}
	if m.Header.Type != unix.RTM_NEWLINK || m.Attribute(unix.IFLA_LINK_NETNSID) == nil || strings.HasPrefix(m.LinkName(), cni.HostVethPrefix) {
		return false
	}
	peer := m.Attribute(unix.IFLA_LINK)
	if len(peer) != 4 {
		return false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.changedHostIndexes[int(binary.NativeEndian.Uint32(peer))] = true
	return true
}

// isGatewayDeletion reports whether a pod has lost the neighbor entry of its gateway. The pod cannot resolve the
// gateway again, because its interface is NOARP.
func isGatewayDeletion(m linkwatch.Message) bool {
	if m.Header.Type != unix.RTM_DELNEIGH || !m.HasNamespaceID {
		return false
	}
	ip, ok := netip.AddrFromSlice(m.Attribute(unix.NDA_DST))
	return ok && ip == cni.Gateway(ip)
}

// isSubnetChange reports whether a pod has gained or lost an address that may need a replyRule. The addresses of Kith's
// own veth do not count, because each is a single IP or link-local.
func isSubnetChange(m linkwatch.Message) bool {
	if m.Header.Type != unix.RTM_NEWADDR && m.Header.Type != unix.RTM_DELADDR || !m.HasNamespaceID || len(m.Data) < unix.SizeofIfAddrmsg {
		return false
	}
	address := nl.DeserializeIfAddrmsg(m.Data)
	isSingleIP := address.Prefixlen == 128 || address.Family == unix.AF_INET && address.Prefixlen == 32
	return !isSingleIP && address.Scope < unix.RT_SCOPE_LINK
}

// TakeChanged returns and resets the set of changes since the previous call. The result is a function that takes a
// host-side veth name, and reports whether the pod side of that pair may have changed.
func (w *PodWatch) TakeChanged() func(hostInterface string) bool {
	w.mu.Lock()
	indexes, namespaces, overflows := w.changedHostIndexes, w.changedNamespaces, w.events.Overflows()
	lost := overflows != w.lastOverflowCount
	w.changedHostIndexes, w.changedNamespaces = map[int]bool{}, map[int]bool{}
	w.lastOverflowCount = overflows
	w.mu.Unlock()
	names := map[string]bool{}
	if len(namespaces) > 0 {
		links, err := nldump.Links()
		lost = lost || err != nil
		for _, link := range links {
			names[link.Attrs().Name] = namespaces[link.Attrs().NetNsID]
		}
	}
	for index := range indexes {
		if link, err := netlink.LinkByIndex(index); err == nil {
			names[link.Attrs().Name] = true
		}
	}
	return func(hostInterface string) bool { return lost || names[hostInterface] }
}
