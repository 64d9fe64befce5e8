package gossip

import (
	"cmp"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/overlay/claim"
)

// DropCause identifies why incoming traffic was dropped before memberlist or the Verifier processed it.
type DropCause string

// The causes of drops. The first four, which concern packet and stream limits, are counted per source IP. The others
// are counted only in total.
const (
	PacketRate  DropCause = "packet-rate"  // the source exceeded its packet rate
	PacketSize  DropCause = "packet-size"  // a packet is empty or larger than any that members send
	StreamRate  DropCause = "stream-rate"  // the source exceeded its rate or number of open streams
	StreamSize  DropCause = "stream-size"  // the source's streams exceeded their byte limit
	SocketFull  DropCause = "socket-full"  // the socket's receive buffer was full
	QueueFull   DropCause = "queue-full"   // memberlist's handler queue was full
	InboxFull   DropCause = "inbox-full"   // direct (member-to-member) messages arrived faster than they were consumed
	MessageSize DropCause = "message-size" // a name, record or direct message is too long
	BadMessage  DropCause = "bad-message"  // a direct message is malformed or fails authentication
	Unreadable  DropCause = "unreadable"   // the traffic decrypts with the cluster's key, but is not a valid message
)

// DropCount is the number of drops for one source IP and cause. From is zero for unknown hosts, and for causes that are
// not counted per IP.
type DropCount struct {
	From  netip.Addr
	Cause DropCause
	Count uint64
}

// Limits on incoming traffic. The per-source limits, including the rates in newSourceState, are about ten times what a
// member of a large cluster sends.
const (
	maxPacketBytes   = 2048
	maxStreamBytes   = 8 << 20
	maxBufferedBytes = 3 * maxStreamBytes // total for all open streams

	maxSources      = 8192
	dropLogInterval = time.Minute
)

// limiter rate-limits incoming packets and streams before they are decrypted. Each member's IP has its own budget, so
// that a flood does not affect other members. All unknown IPs share one budget.
type limiter struct {
	isKnownIP func(netip.Addr) bool
	now       func() time.Time
	log       *slog.Logger

	mu                sync.Mutex
	sources           map[netip.Addr]*sourceState // by member IP
	unknownHosts      *sourceState
	unattributedDrops map[DropCause]uint64
	bufferedBytes     int    // bytes buffered by all open streams
	lastSocketDrops   uint32 // the last value of the kernel's drop counter for the socket
}

// sourceState holds the budgets and drop counts for one member IP, or for all unknown IPs.
type sourceState struct {
	packetBudget, streamBudget  claim.TokenBucket
	openStreams, maxOpenStreams int
	bufferedBytes, bufferLimit  int // bytes buffered by this source's open streams, and their limit
	dropped                     map[DropCause]uint64
	lastDropped                 map[DropCause]time.Time
	lastLogged                  time.Time
}

func newLimiter(isKnownIP func(netip.Addr) bool, log *slog.Logger) *limiter {
	return &limiter{
		isKnownIP: isKnownIP, now: time.Now, log: log,
		sources: map[netip.Addr]*sourceState{}, unattributedDrops: map[DropCause]uint64{},
		unknownHosts: &sourceState{
			packetBudget: claim.TokenBucket{Burst: 4096, PerSecond: 2048}, streamBudget: claim.TokenBucket{Burst: 256, PerSecond: 64},
			maxOpenStreams: 32, bufferLimit: maxStreamBytes / 2, dropped: map[DropCause]uint64{}, lastDropped: map[DropCause]time.Time{},
		},
	}
}

func newSourceState() *sourceState {
	return &sourceState{
		packetBudget: claim.TokenBucket{Burst: 512, PerSecond: 256}, streamBudget: claim.TokenBucket{Burst: 64, PerSecond: 16},
		maxOpenStreams: 16, bufferLimit: maxStreamBytes, dropped: map[DropCause]uint64{}, lastDropped: map[DropCause]time.Time{},
	}
}

// allowPacket reports whether a packet is within its source's limits, and counts it as dropped if not.
func (l *limiter) allowPacket(from netip.Addr, size int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.stateFor(from)
	switch {
	case size == 0 || size > maxPacketBytes:
		l.countSourceDrop(s, from, PacketSize)
	case !s.packetBudget.Take(l.now()):
		l.countSourceDrop(s, from, PacketRate)
	default:
		return true
	}
	return false
}

// admitStream returns a quota for a new stream, or nil if its source has exceeded its limits.
func (l *limiter) admitStream(from netip.Addr) *streamQuota {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.stateFor(from)
	if s.openStreams >= s.maxOpenStreams || !s.streamBudget.Take(l.now()) {
		l.countSourceDrop(s, from, StreamRate)
		return nil
	}
	s.openStreams++
	return &streamQuota{limiter: l, source: s, from: from}
}

func (l *limiter) stateFor(from netip.Addr) *sourceState {
	if !l.isKnownIP(from) {
		return l.unknownHosts
	}
	s := l.sources[from]
	if s == nil {
		if len(l.sources) >= maxSources {
			l.pruneSources()
		}
		s = newSourceState()
		l.sources[from] = s
	}
	return s
}

// pruneSources discards all per-member state, after adding its drop counts to those of unknown hosts.
func (l *limiter) pruneSources() {
	for _, s := range l.sources {
		for cause, n := range s.dropped {
			l.unknownHosts.dropped[cause] += n
		}
	}
	clear(l.sources)
}

func (l *limiter) countSourceDrop(s *sourceState, from netip.Addr, cause DropCause) {
	now := l.now()
	s.dropped[cause]++
	s.lastDropped[cause] = now
	if now.Sub(s.lastLogged) >= dropLogInterval {
		s.lastLogged = now
		l.log.Warn("dropped gossip that exceeds a limit", "from", from, "cause", cause, "count", s.dropped[cause])
	}
}

// countDrop counts a drop that happened after the traffic passed the rate limits. Such drops are not attributed to a
// source IP.
func (l *limiter) countDrop(cause DropCause) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unattributedDrops[cause]++
}

// recordSocketDrops records the kernel's cumulative count of packets dropped by the socket.
func (l *limiter) recordSocketDrops(total uint32) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unattributedDrops[SocketFull] += uint64(total - l.lastSocketDrops)
	l.lastSocketDrops = total
}

func (l *limiter) dropCounts() []DropCount {
	l.mu.Lock()
	defer l.mu.Unlock()
	var out []DropCount
	add := func(from netip.Addr, counts map[DropCause]uint64) {
		for cause, n := range counts {
			if n > 0 {
				out = append(out, DropCount{From: from, Cause: cause, Count: n})
			}
		}
	}
	add(netip.Addr{}, l.unknownHosts.dropped)
	add(netip.Addr{}, l.unattributedDrops)
	for from, s := range l.sources {
		add(from, s.dropped)
	}
	slices.SortFunc(out, func(a, b DropCount) int {
		return cmp.Or(a.From.Compare(b.From), cmp.Compare(a.Cause, b.Cause))
	})
	return out
}

func (l *limiter) recentDropCounts(period time.Duration) []DropCount {
	all := l.dropCounts()
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(all, func(d DropCount) bool {
		s := l.sources[d.From]
		return s == nil || l.now().Sub(s.lastDropped[d.Cause]) >= period
	})
}

// streamQuota tracks one open stream's use of its source's limits.
type streamQuota struct {
	limiter       *limiter
	source        *sourceState
	from          netip.Addr
	bufferedBytes int
	once          sync.Once
}

// reserveBytes charges n more bytes to the stream, and reports whether they are within the limits.
func (q *streamQuota) reserveBytes(n int) bool {
	q.limiter.mu.Lock()
	defer q.limiter.mu.Unlock()
	if q.source.bufferedBytes+n > q.source.bufferLimit || q.limiter.bufferedBytes+n > maxBufferedBytes {
		q.limiter.countSourceDrop(q.source, q.from, StreamSize)
		return false
	}
	q.source.bufferedBytes += n
	q.limiter.bufferedBytes += n
	q.bufferedBytes += n
	return true
}

// release returns the stream's slot and buffered bytes to its source's limits. It is idempotent.
func (q *streamQuota) release() {
	q.once.Do(func() {
		q.limiter.mu.Lock()
		defer q.limiter.mu.Unlock()
		q.source.openStreams--
		q.source.bufferedBytes -= q.bufferedBytes
		q.limiter.bufferedBytes -= q.bufferedBytes
	})
}
