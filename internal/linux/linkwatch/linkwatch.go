// Package linkwatch receives the kernel's rtnetlink notifications about links, addresses, routes, rules and neighbors.
//
// Input: multicast groups and a filter. Output: a signal that the caller should read the kernel's state again.
//
// Invariants:
//   - A notification that was lost or cannot be parsed also triggers the signal, because it might have matched the
//     filter.
//   - A Watcher belongs to the network namespace it was opened in.
//
// Out of scope: reading or changing that state.
package linkwatch

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/task"
)

// Watcher is a subscription to rtnetlink multicast groups.
type Watcher struct {
	socket    *os.File
	changed   chan struct{}
	revision  atomic.Uint64
	overflows atomic.Uint64
}

// Open subscribes to groups (unix.RTNLGRP_*, up to 32). The kernel queues notifications until Run reads them.
func Open(groups ...uint) (*Watcher, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open rtnetlink socket: %w", err)
	}
	var mask uint32
	for _, group := range groups {
		mask |= 1 << (group - 1)
	}
	if err := unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: mask}); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("subscribe to rtnetlink notifications: %w", err)
	}
	return &Watcher{socket: os.NewFile(uintptr(fd), "rtnetlink"), changed: make(chan struct{}, 1)}, nil
}

// IncludePeerNamespaces extends the subscription to every network namespace that has an ID (nsid) in the Watcher's
// namespace, such as the namespaces of veth peers. It needs CAP_NET_BROADCAST.
func (w *Watcher) IncludePeerNamespaces() error {
	raw, err := w.socket.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	err = raw.Control(func(fd uintptr) {
		failed = unix.SetsockoptInt(int(fd), unix.SOL_NETLINK, unix.NETLINK_LISTEN_ALL_NSID, 1)
	})
	if err = errors.Join(err, failed); err != nil {
		return fmt.Errorf("subscribe to other network namespaces: %w", err)
	}
	return nil
}

// Overflows returns how often notifications were lost.
func (w *Watcher) Overflows() uint64 { return w.overflows.Load() }

// Changed returns a channel that receives after one or more relevant notifications. It supports only one consumer.
func (w *Watcher) Changed() <-chan struct{} { return w.changed }

// Revision returns a counter that increases with every notification, relevant or not.
func (w *Watcher) Revision() uint64 { return w.revision.Load() }

// Close closes the socket, unless Run already has.
func (w *Watcher) Close() error {
	if err := w.socket.Close(); !errors.Is(err, os.ErrClosed) {
		return err
	}
	return nil
}

// Run reads notifications, and signals Changed for each one that the filter relevant accepts. When ctx ends, it closes
// the socket and returns. A Message is valid only during the call to relevant.
func (w *Watcher) Run(ctx context.Context, relevant func(Message) bool) error {
	stop := context.AfterFunc(ctx, func() { w.socket.Close() })
	defer stop()
	buf, control := make([]byte, 1<<16), make([]byte, unix.CmsgSpace(4))
	for {
		n, controlLen, err := w.receive(buf, control)
		w.revision.Add(1)
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, unix.ENOBUFS): // notifications were lost
			w.overflows.Add(1)
		case err != nil:
			return fmt.Errorf("read rtnetlink notifications: %w", err)
		case !anyRelevant(buf[:n], control[:controlLen], relevant):
			continue
		}
		task.Wake(w.changed)
	}
}

// receive waits for one datagram, and returns its length and that of its control message.
func (w *Watcher) receive(buf, control []byte) (n, controlLen int, err error) {
	raw, err := w.socket.SyscallConn()
	if err != nil {
		return 0, 0, err
	}
	var receiveErr error
	err = raw.Read(func(fd uintptr) bool {
		n, controlLen, _, _, receiveErr = unix.Recvmsg(int(fd), buf, control, 0)
		return !errors.Is(receiveErr, unix.EAGAIN)
	})
	return n, controlLen, cmp.Or(err, receiveErr)
}

func anyRelevant(datagram, control []byte, relevant func(Message) bool) bool {
	messages, err := syscall.ParseNetlinkMessage(datagram)
	id, hasID := namespaceID(control)
	return err != nil || slices.ContainsFunc(messages, func(m syscall.NetlinkMessage) bool {
		return relevant(Message{Header: m.Header, Data: m.Data, NamespaceID: id, HasNamespaceID: hasID})
	})
}

// namespaceID returns the nsid that the kernel attaches to a notification from another network namespace (netlink(7),
// NETLINK_LISTEN_ALL_NSID).
func namespaceID(control []byte) (int, bool) {
	messages, _ := unix.ParseSocketControlMessage(control)
	for _, m := range messages {
		if m.Header.Level == unix.SOL_NETLINK && m.Header.Type == unix.NETLINK_LISTEN_ALL_NSID && len(m.Data) == 4 {
			return int(int32(binary.NativeEndian.Uint32(m.Data))), true
		}
	}
	return 0, false
}
