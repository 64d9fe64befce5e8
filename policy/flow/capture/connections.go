package capture

import (
	"context"
	"encoding/binary"
	"errors"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/flow"
)

// Netlink multicast groups and message types of conntrack events (linux/netfilter/nfnetlink_conntrack.h).
const (
	groupConntrackNew, groupConntrackDestroy = 1, 3
	msgConntrackNew, msgConntrackDelete      = unix.NFNL_SUBSYS_CTNETLINK << 8, unix.NFNL_SUBSYS_CTNETLINK<<8 | 2
)

const (
	// batchDelay is the pause between two reads, in which events accumulate in the socket. Waking up for each
	// event would cost several times as much as processing it. An event that follows an idle period is read
	// immediately.
	batchDelay = 50 * time.Millisecond
	// maxEventsPerRead limits the size of one batch. eventRcvBufBytes is the size of the socket's receive buffer;
	// events that overflow the buffer are lost. It holds about 100,000 events, so that a burst fits while a read is
	// delayed. The kernel allocates only what is queued.
	maxEventsPerRead = 1 << 13
	eventRcvBufBytes = 64 << 20
	maxMessageBytes  = 8 << 10
	// maxRawReads limits the events of one batch that are read without waking the runtime's sysmon thread. While sysmon
	// sleeps, no thread may be polling the process's other sockets, and nothing preempts the reader.
	maxRawReads = 256
	// samplingThreshold is the number of new connections per batch above which events are only sampled. While there is
	// a subscriber, the kernel generates an event for every connection, which slows a node that opens thousands per
	// second. In sampling mode, the socket ignores destroy events and unsubscribes for samplingPause before each batch.
	// A batch at or below the threshold ends sampling.
	samplingThreshold = 100
	samplingPause     = 200 * time.Millisecond
	// maxBurst is the number of connections in larger batches that are reported in full before sampling starts. It
	// covers 5,000 requests that each look up a name in both IP families. The allowance recovers in burstRecovery.
	maxBurst      = 16000
	burstRecovery = time.Minute
)

// groupMask is a set of netlink multicast groups. As in the kernel, group n is bit n-1.
type groupMask uint32

const (
	noGroups       groupMask = 0
	samplingGroups groupMask = 1 << (groupConntrackNew - 1)
	allGroups                = samplingGroups | 1<<(groupConntrackDestroy-1)
)

// groupsForNextBatch returns the multicast groups to subscribe to after the batch all, which was read from the groups
// in current. A batch with more than samplingThreshold new connections continues sampling, or starts it if the batch
// exceeds what remains of burst. A batch that has accumulated for several periods of batchDelay may have
// samplingThreshold more connections for each further period.
func groupsForNextBatch(current groupMask, all []flow.ConntrackEvent, periods int, burst *rate.Limiter) groupMask {
	started := -samplingThreshold * (periods - 1)
	for _, e := range all {
		if e.FinalStats == nil {
			started++
		}
	}
	if started > samplingThreshold && (current == samplingGroups || !burst.AllowN(time.Now(), started)) {
		return samplingGroups
	}
	return allGroups
}

// eventSocket is a netlink socket for conntrack events. It is not registered with the Go runtime's poller, which would
// wake up for every event.
type eventSocket struct {
	fd               int
	waiter           *socketWaiter
	subscribedGroups groupMask
	pause            time.Duration // in sampling mode; 0 loses no new connection
	hasBacklog       bool          // the last read left events in the socket, which must not overflow
	isBusy           bool          // the last read found several events, so the next one is likely to find some too
	lastRead         time.Time     // time of the last read that found events
	buffer           []byte

	delay          func(*socketWaiter, time.Duration) bool // see ConnectionReader.delay
	hasLargeBuffer bool                                    // the receive buffer has eventRcvBufBytes
	isQuiet        bool                                    // the last read found at most maxQuietEvents per period
	periods        int                                     // multiples of batchDelay for which the last read has waited
}

func openEventSocket() (*eventSocket, error) {
	s := &eventSocket{subscribedGroups: allGroups, isQuiet: true, buffer: make([]byte, maxMessageBytes)}
	var err error
	if s.fd, err = unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_NETFILTER); err != nil {
		return nil, err
	}
	if s.waiter, err = newSocketWaiter(s.fd); err == nil {
		err = unix.SetsockoptInt(s.fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, eventRcvBufBytes)
		s.hasLargeBuffer = err == nil
	}
	// Forcing the size is not allowed in a user namespace, so accept the net.core.rmem_max limit.
	if errors.Is(err, unix.EPERM) {
		err = unix.SetsockoptInt(s.fd, unix.SOL_SOCKET, unix.SO_RCVBUF, eventRcvBufBytes)
	}
	if err == nil {
		err = unix.Bind(s.fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: uint32(allGroups)})
	}
	if err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

func (s *eventSocket) close() {
	_ = unix.Close(s.fd)
	if s.waiter != nil {
		s.waiter.close()
	}
}

// readBatch subscribes to the groups in next, waits for events and appends them to all. It also returns the number of
// gaps (overflows and pauses) in the event stream. In sampling mode it first unsubscribes for s.pause.
func (s *eventSocket) readBatch(ctx context.Context, next groupMask, all []flow.ConntrackEvent) (_ []flow.ConntrackEvent, missed uint64, err error) {
	if next == samplingGroups && s.pause > 0 {
		missed++
		if err = s.subscribe(noGroups); err == nil {
			task.Sleep(ctx, s.pause)
		}
	}
	if err == nil {
		err = s.subscribe(next)
	}
	var delayedAt time.Time
	if err == nil {
		delayedAt, err = s.awaitBatch()
	}
	if err != nil {
		return nil, 0, err
	}
	now := time.Now()
	all, overflows, err := s.readPending(all, now)
	if len(all) > 0 {
		s.lastRead = now
	}
	s.periods = 1
	if !delayedAt.IsZero() {
		s.periods = max(1, int(now.Sub(delayedAt)/batchDelay))
		for i := range all {
			all[i].Delayed = true
		}
	}
	s.isQuiet = len(all) <= maxQuietEvents*s.periods
	s.isBusy, s.hasBacklog = len(all) > 1, s.pause == 0 && len(all) == maxEventsPerRead
	return all, missed + overflows, err
}

// awaitBatch blocks until the next read is due. A busy socket is read without waiting for its first event, which would
// take a second wakeup. Its delay starts after the previous batch was processed, so that a backlog does not reach the
// caller's queues all at once. If the read was delayed, awaitBatch returns when the delay began.
func (s *eventSocket) awaitBatch() (delayedAt time.Time, err error) {
	var elapsed time.Duration
	switch {
	case s.hasBacklog:
		return time.Time{}, nil
	case s.subscribedGroups == samplingGroups:
		return time.Time{}, s.waiter.sleep(batchDelay)
	case !s.isBusy:
		if err := s.waiter.wait(); err != nil {
			return time.Time{}, err
		}
		elapsed = time.Since(s.lastRead)
	}
	if s.hasLargeBuffer && s.isQuiet && elapsed < flow.MaxReadDelay && s.delay(s.waiter, flow.MaxReadDelay-elapsed) {
		return time.Now(), s.waiter.awaitTimer()
	}
	return time.Time{}, s.waiter.sleep(batchDelay - elapsed)
}

// subscribe joins and leaves multicast groups so that the socket's membership equals want. It does not rejoin a group
// that the socket is already in, because the kernel counts each join.
func (s *eventSocket) subscribe(want groupMask) error {
	for _, group := range []int{groupConntrackNew, groupConntrackDestroy} {
		bit, option := groupMask(1)<<(group-1), unix.NETLINK_DROP_MEMBERSHIP
		if want&bit == s.subscribedGroups&bit {
			continue
		}
		if want&bit != 0 {
			option = unix.NETLINK_ADD_MEMBERSHIP
		}
		if err := unix.SetsockoptInt(s.fd, unix.SOL_NETLINK, option, group); err != nil {
			return err
		}
		s.subscribedGroups ^= bit
	}
	return nil
}

// readPending appends the events in the socket to all without blocking. It also returns the number of buffer overflows.
func (s *eventSocket) readPending(all []flow.ConntrackEvent, now time.Time) (_ []flow.ConntrackEvent, missed uint64, err error) {
	read := rawRead
	for i := range maxEventsPerRead {
		if i == maxRawReads {
			read = unix.Read
		}
		n, err := read(s.fd, s.buffer)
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
		if e, ok := parseEvent(binary.NativeEndian.Uint16(s.buffer[4:]), s.buffer[unix.NLMSG_HDRLEN:n]); ok {
			e.At = now
			all = append(all, e)
		}
	}
	return all, missed, nil
}

// parseEvent decodes a conntrack new or destroy message.
func parseEvent(typ uint16, data []byte) (flow.ConntrackEvent, bool) {
	isDestroy := typ == msgConntrackDelete
	if !isDestroy && typ != msgConntrackNew || len(data) < nfnetlink.HeaderLen {
		return flow.ConntrackEvent{}, false
	}
	entry := nfnetlink.ParseEntry(data[nfnetlink.HeaderLen:])
	e := flow.ConntrackEvent{Connection: connectionFromEntry(entry), MidStream: !isDestroy && entry.TCPState == tcpEstablished}
	e.Masqueraded = entry.Reply.Destination.Addr() != entry.Original.Source.Addr()
	if isDestroy {
		e.FinalStats = &flow.FinalStats{Answered: entry.SeenReply, Packets: entry.Packets, Bytes: entry.Bytes}
	}
	return e, entry.Valid()
}
