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

// What the kernel sends of connections (linux/netfilter/nfnetlink_conntrack.h).
const (
	groupBegins, groupEnds = 1, 3
	eventBegins, eventEnds = unix.NFNL_SUBSYS_CTNETLINK << 8, unix.NFNL_SUBSYS_CTNETLINK<<8 | 2
)

const (
	// gather is how long events wait in the socket, but for one that comes alone. To be woken for each would cost a node several times what
	// the event itself does.
	gather = 50 * time.Millisecond
	// atOnce bounds how many are read then, and eventBuffer is the room for them: what comes faster is missed.
	atOnce      = 1 << 13
	eventBuffer = 16 << 20
	longest     = 8 << 10
	// crowd is from how many on that begin within gather only a sample is heard: the kernel makes an event for each connection as long as
	// anybody listens, which costs a node that opens thousands a second some of them. So ends are left out, and nobody listens for rest
	// before each gather. Fewer than crowd end that.
	crowd = 100
	rest  = 200 * time.Millisecond
)

// Connections hands on which connections begin and end, until ctx ends or hearing fails. Missed is how often since the last call some
// were not heard: nobody listened, or the kernel had more than there was room for. It does not say how many. The list is take's until it
// returns. Where very many begin, the ends are left out.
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

// kinds are the events that are heard: a bit for each group, as the kernel counts them.
type kinds uint32

const (
	nothing    kinds = 0
	sample     kinds = 1 << (groupBegins - 1)
	everything       = sample | 1<<(groupEnds-1)
)

// wanted returns which events are to be heard after these.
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

// events is a socket that gets them. The runtime does not know it: it would be woken for each.
type events struct {
	socket int
	waiter *waiter
	hears  kinds
	last   time.Time // when they were read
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
	if errors.Is(err, unix.EPERM) { // in a user namespace, where net.core.rmem_max is the limit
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

// gather adds to a list what comes while events wait in the socket, and returns how often something was missed. Before a sample it rests.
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

// hear joins and leaves the kernel's groups. It counts who joins, so that nobody may twice.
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

// pause returns after some time, or when ctx ends.
func pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// read adds what has come to a list, and returns how often something was missed.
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
		// Each event comes by itself (ctnetlink_conntrack_event).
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

// event reads what the kernel says of one connection.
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
