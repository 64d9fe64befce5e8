package veth

import (
	"context"
	"encoding/binary"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/linkwatch"
)

// notificationInterval limits the CPU time that a pod with NET_ADMIN can take by changing its interfaces in a loop.
const notificationInterval = time.Millisecond

// PodWatch signals changes of the pods' ends of veths, of which the host side gets no notification. It uses one socket
// on the host, because a socket inside a sandbox would keep its network namespace alive.
type PodWatch struct {
	events *linkwatch.Watcher

	mu        sync.Mutex
	changed   map[int]bool // by interface index of the host side
	overflows uint64       // the watcher's overflow count at the last TakeChanged
}

// WatchPods starts to queue changes, which are signaled once Run runs. It needs CAP_NET_BROADCAST.
func (l *Links) WatchPods() (*PodWatch, error) {
	events, err := linkwatch.Open(unix.RTNLGRP_LINK)
	if err != nil {
		return nil, fmt.Errorf("watch pod interfaces: %w", err)
	}
	if err := events.IncludePeerNamespaces(); err != nil {
		_ = events.Close()
		return nil, fmt.Errorf("watch pod interfaces: %w", err)
	}
	return &PodWatch{events: events, changed: map[int]bool{}}, nil
}

// Run reads notifications until ctx is canceled, and then closes the watch.
func (w *PodWatch) Run(ctx context.Context) error { return w.events.Run(ctx, w.recordChange) }

// Changed returns a channel that receives when TakeChanged has new changes. It supports only one consumer.
func (w *PodWatch) Changed() <-chan struct{} { return w.events.Changed() }

func (w *PodWatch) recordChange(m linkwatch.Message) bool {
	time.Sleep(notificationInterval)
	if m.Header.Type != unix.RTM_NEWLINK || m.Attribute(unix.IFLA_LINK_NETNSID) == nil || strings.HasPrefix(m.LinkName(), cni.HostPrefix) {
		return false
	}
	peer := m.Attribute(unix.IFLA_LINK)
	if len(peer) != 4 {
		return false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.changed[int(binary.NativeEndian.Uint32(peer))] = true
	return true
}

// TakeChanged returns a function that reports whether the peer of a host side may have changed since the previous call.
func (w *PodWatch) TakeChanged() func(hostInterface string) bool {
	w.mu.Lock()
	indexes, overflows := w.changed, w.events.Overflows()
	lost := overflows != w.overflows
	w.changed, w.overflows = map[int]bool{}, overflows
	w.mu.Unlock()
	names := map[string]bool{}
	for index := range indexes {
		if link, err := netlink.LinkByIndex(index); err == nil {
			names[link.Attrs().Name] = true
		}
	}
	return func(hostInterface string) bool { return lost || names[hostInterface] }
}
