package veth

import (
	"context"
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"
	"sync/atomic"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/linkwatch"
)

// Watch reads the host sides of attachments, and signals when somebody may have changed one, or the node's forwarding.
// It belongs to the network namespace it was made in.
type Watch struct {
	links  *Links
	handle *netlink.Handle
	events *linkwatch.Watcher
	ours   atomic.Pointer[map[int]string] // the host sides as last read
}

// Watch begins to watch; what happens from now on is signalled once Run runs.
func (l *Links) Watch() (*Watch, error) { return l.watch(groups()) }

// groups are the kinds of messages that are heard.
func groups() []uint {
	return []uint{
		unix.RTNLGRP_LINK, unix.RTNLGRP_NEIGH, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV4_NETCONF, unix.RTNLGRP_IPV6_NETCONF,
	}
}

func (l *Links) watch(groups []uint) (*Watch, error) {
	handle, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open rtnetlink: %w", err)
	}
	// Without it the kernel filters nothing, as kernels before 4.20 do in any case.
	_ = handle.SetStrictCheck(true)
	events, err := linkwatch.Open(groups...)
	if err != nil {
		handle.Close()
		return nil, fmt.Errorf("watch interfaces: %w", err)
	}
	return &Watch{links: l, handle: handle, events: events}, nil
}

// Changed receives after somebody, this process included, may have changed a host side. It is for one consumer.
func (w *Watch) Changed() <-chan struct{} { return w.events.Changed() }

// Close gives back sockets.
func (w *Watch) Close() error {
	w.handle.Close()
	return w.events.Close()
}

// Run reads the kernel's messages until ctx ends.
func (w *Watch) Run(ctx context.Context) error { return w.events.Run(ctx, w.about) }

// about reports whether a message may be about a host side. The kernel says nothing of the routes that an interface loses
// when it goes down, and nothing of the route that another one replaces, but of the other, which may lead anywhere.
func (w *Watch) about(m linkwatch.Message) bool {
	switch m.Header.Type {
	case unix.RTM_NEWLINK, unix.RTM_DELLINK:
		return w.aboutLink(m)
	case unix.RTM_NEWNEIGH, unix.RTM_DELNEIGH:
		return w.has(m.Index()) && ofOnePod(m)
	case unix.RTM_DELROUTE:
		return w.has(m.Index())
	case unix.RTM_NEWROUTE:
		return m.Header.Flags&unix.NLM_F_REPLACE != 0 && ofOneAddress(m.Data)
	case unix.RTM_NEWNETCONF:
		return m.Index() == linkwatch.AllLinks || w.has(m.Index())
	}
	return false
}

// aboutLink passes over what a pod can bring about as often as it likes by taking its own end down and up.
func (w *Watch) aboutLink(m linkwatch.Message) bool {
	name, known := m.LinkName(), w.name(m.Index())
	if !strings.HasPrefix(name, cni.HostPrefix) && known == "" {
		return false
	}
	mac, want := cni.MAC{}, cni.HostMAC()
	copy(mac[:], m.Attribute(unix.IFLA_ADDRESS))
	isUp := len(m.Data) >= unix.SizeofIfInfomsg && binary.NativeEndian.Uint32(m.Data[8:])&unix.IFF_UP != 0
	return m.Header.Type == unix.RTM_DELLINK || name != known || !isUp || mac != want
}

// name is that of the host side with this number, as last read.
func (w *Watch) name(index int) string {
	if ours := w.ours.Load(); ours != nil {
		return (*ours)[index]
	}
	return ""
}

func (w *Watch) has(index int) bool { return w.name(index) != "" }

// ofOnePod reports whether a message may be about a pod's neighbour. The node makes others for its own multicast, and drops
// them when the pod's end goes down.
func ofOnePod(m linkwatch.Message) bool {
	addr, _ := netip.AddrFromSlice(m.Attribute(unix.NDA_DST))
	return !addr.IsMulticast() && !addr.IsLinkLocalUnicast()
}

// ofOneAddress reports whether a message is about a route to a single address.
func ofOneAddress(data []byte) bool {
	if len(data) < unix.SizeofRtMsg {
		return false
	}
	family, bits := data[0], data[1]
	return family == unix.AF_INET && bits == 32 || family == unix.AF_INET6 && bits == 128
}
