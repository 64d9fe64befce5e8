package hear

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/internal/nfnetlink"
)

// Netlink multicast groups and message types of conntrack events (linux/netfilter/nfnetlink_conntrack.h).
const (
	groupBegins, groupEnds = 1, 3
	eventBegins, eventEnds = unix.NFNL_SUBSYS_CTNETLINK << 8, unix.NFNL_SUBSYS_CTNETLINK<<8 | 2
)

const (
	// batchDelay is how long events accumulate in the socket before they are read. An isolated event is read at once.
	// Waking up for each event would cost several times as much as the event itself.
	gather = 50 * time.Millisecond
	// maxEventsPerRead limits one batch, and eventBufferBytes is the socket's receive buffer. Events that overflow it
	// are lost.
	atOnce      = 1 << 13
	eventBuffer = 16 << 20
	longest     = 8 << 10
	// samplingThreshold is the number of new connections per batch above which events are only sampled. While there is
	// a subscriber, the kernel generates an event for every connection, which slows a node that opens thousands per
	// second. In sampling mode, the socket ignores destroy events and unsubscribes for samplingPause before each batch.
	// A batch at or below the threshold ends sampling.
	crowd = 100
	rest  = 200 * time.Millisecond
)

// Connections passes batches of conntrack events for new and ended connections to take, until ctx is canceled or
// reading fails. take must not retain the slice.
//
// missed counts the gaps since the last call, not the lost events. A gap is a buffer overflow or a pause in sampling
// mode. At high connection rates, end events are omitted.
func Connections(ctx context.Context, take func(all []flow.Event, missed uint64)) error {
	s, err := openEvents()
	if err != nil {
		return fmt.Errorf("receive conntrack events: %w", err)
	}
	defer s.close()
	defer context.AfterFunc(ctx, s.waiter.interrupt)()
	var all []flow.Event
	for next := everything; ; next = wanted(all) {
		var missed uint64
		all, missed, err = s.gather(ctx, next, all[:0])
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return fmt.Errorf("receive conntrack events: %w", err)
		}
		take(all, missed)
	}
}

// groupMask is a set of netlink multicast groups, with the kernel's bit for each.
type kinds uint32

const (
	nothing    kinds = 0
	sample     kinds = 1 << (groupBegins - 1)
	everything       = sample | 1<<(groupEnds-1)
)

// groupsForNextBatch returns the groups to subscribe to after the given batch. It selects sampling if too many
// connections started.
func wanted(all []flow.Event) kinds {
	begun := 0
	for _, e := range all {
		if e.Ending == nil {
			begun++
		}
	}
	if begun > crowd {
		return sample
	}
	return everything
}

// eventSocket is a netlink socket for conntrack events. It is not registered with the Go runtime's poller, which would
// wake up for every event.
type events struct {
	socket int
	waiter *waiter
	hears  kinds
	last   time.Time // time of the last read
	buffer []byte
}

func openEvents() (*events, error) {
	s := &events{hears: everything, buffer: make([]byte, longest)}
	var err error
	if s.socket, err = unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_NETFILTER); err != nil {
		return nil, err
	}
	if s.waiter, err = newWaiter(s.socket); err == nil {
		err = unix.SetsockoptInt(s.socket, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, eventBuffer)
	}
	if errors.Is(err, unix.EPERM) { // in a user namespace, where net.core.rmem_max limits the buffer
		err = unix.SetsockoptInt(s.socket, unix.SOL_SOCKET, unix.SO_RCVBUF, eventBuffer)
	}
	if err == nil {
		err = unix.Bind(s.socket, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: uint32(everything)})
	}
	if err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

func (s *events) close() {
	_ = unix.Close(s.socket)
	if s.waiter != nil {
		s.waiter.close()
	}
}

// readBatch subscribes to the groups in next, waits for events and appends them to all. It also returns the number of
// gaps. In sampling mode it first unsubscribes for samplingPause.
func (s *events) gather(ctx context.Context, next kinds, all []flow.Event) (_ []flow.Event, missed uint64, err error) {
	if next == sample {
		missed++
		if err = s.hear(nothing); err == nil {
			pause(ctx, rest)
		}
	}
	if err == nil {
		err = s.hear(next)
	}
	if err == nil && next == everything {
		err = s.waiter.wait()
	}
	if err != nil {
		return nil, 0, err
	}
	if next == sample || time.Since(s.last) < 2*gather {
		pause(ctx, gather)
	}
	s.last = time.Now()
	all, full, err := s.read(all)
	return all, missed + full, err
}

// subscribe joins and leaves multicast groups to match want. It skips unchanged groups, because the kernel counts each
// join.
func (s *events) hear(want kinds) error {
	for _, group := range []int{groupBegins, groupEnds} {
		bit, option := kinds(1)<<(group-1), unix.NETLINK_DROP_MEMBERSHIP
		if want&bit == s.hears&bit {
			continue
		}
		if want&bit != 0 {
			option = unix.NETLINK_ADD_MEMBERSHIP
		}
		if err := unix.SetsockoptInt(s.socket, unix.SOL_NETLINK, option, group); err != nil {
			return err
		}
		s.hears ^= bit
	}
	return nil
}

// sleepCtx waits for d, or until ctx is canceled.
func pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// readPending appends the events in the socket to all without blocking. It also returns the number of buffer overflows.
func (s *events) read(all []flow.Event) (_ []flow.Event, missed uint64, err error) {
	now := time.Now()
	for range atOnce {
		n, _, err := unix.Recvfrom(s.socket, s.buffer, unix.MSG_DONTWAIT)
		switch {
		case errors.Is(err, unix.EAGAIN):
			return all, missed, nil
		case errors.Is(err, unix.ENOBUFS):
			missed++
			continue
		case errors.Is(err, unix.EINTR):
			continue
		case err != nil:
			return nil, 0, err
		}
		// The kernel sends each event in its own datagram (ctnetlink_conntrack_event).
		if n < unix.NLMSG_HDRLEN {
			continue
		}
		if e, ok := event(binary.NativeEndian.Uint16(s.buffer[4:]), s.buffer[unix.NLMSG_HDRLEN:n]); ok {
			e.At = now
			all = append(all, e)
		}
	}
	return all, missed, nil
}

// parseEvent decodes a conntrack new or destroy message.
func event(typ uint16, data []byte) (flow.Event, bool) {
	over := typ == eventEnds
	if !over && typ != eventBegins || len(data) < nfnetlink.HeaderLen {
		return flow.Event{}, false
	}
	entry := nfnetlink.ParseEntry(data[nfnetlink.HeaderLen:])
	e := flow.Event{Connection: connection(entry)}
	if over {
		e.Ending = &flow.Ending{Answered: entry.SeenReply, Packets: entry.Packets, Bytes: entry.Bytes}
	}
	return e, entry.Valid()
}
