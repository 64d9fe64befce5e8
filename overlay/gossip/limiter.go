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

// Cause identifies why incoming traffic was dropped before memberlist or the Verifier processed it.
type Cause string

// The causes of drops. The packet and stream limits are counted per source IP, and the others in total.
const (
	PacketRate  Cause = "packet-rate"  // the source exceeded its packet rate
	PacketSize  Cause = "packet-size"  // a packet is empty or larger than any that members send
	StreamRate  Cause = "stream-rate"  // the source exceeded its rate or number of open streams
	StreamSize  Cause = "stream-size"  // the source's streams exceeded their byte limit
	SocketFull  Cause = "socket-full"  // the socket's receive buffer was full
	QueueFull   Cause = "queue-full"   // memberlist's handler queue was full
	InboxFull   Cause = "inbox-full"   // direct messages arrived faster than they were consumed
	MessageSize Cause = "message-size" // a name, record or direct message is too long
	BadMessage  Cause = "bad-message"  // a direct message is malformed or fails authentication
	Unreadable  Cause = "unreadable"   // it decrypts with the cluster's key, but is not a valid message
)

// Dropped is the number of drops for one source IP and cause. From is zero for unknown hosts, and for causes that are
// not counted per IP.
type Dropped struct {
	From  netip.Addr
	Cause Cause
	Count uint64
}

// Limits on incoming traffic. The limits per source, here and below, are about ten times what a member of a large
// cluster sends.
const (
	maxPacket = 2048
	maxStream = 8 << 20
	maxHeld   = 3 * maxStream // total for all open streams

	maxSources = 8192
	floodEvery = time.Minute
)

// limiter rate-limits incoming packets and streams before they are decrypted. Each member's IP has its own budget, so
// that a flood does not affect other members. All unknown IPs share one budget.
type limiter struct {
	knows func(netip.Addr) bool
	now   func() time.Time
	log   *slog.Logger

	mu      sync.Mutex
	sources map[netip.Addr]*source // by member IP
	others  *source
	rest    map[Cause]uint64
	held    int    // bytes buffered by all open streams
	socket  uint32 // the last value of the kernel's drop counter for the socket
}

// sourceState holds the budgets and drop counts for one member IP, or for all unknown IPs.
type source struct {
	packets, streams claim.Budget
	open, maxOpen    int
	held, maxHeld    int // bytes buffered by this source's open streams, and their limit
	dropped          map[Cause]uint64
	logged           time.Time
}

func newLimiter(knows func(netip.Addr) bool, log *slog.Logger) *limiter {
	return &limiter{
		knows: knows, now: time.Now, log: log,
		sources: map[netip.Addr]*source{}, rest: map[Cause]uint64{},
		others: &source{
			packets: claim.Budget{Burst: 4096, PerSecond: 2048}, streams: claim.Budget{Burst: 256, PerSecond: 64},
			maxOpen: 32, maxHeld: maxStream / 2, dropped: map[Cause]uint64{},
		},
	}
}

func newSource() *source {
	return &source{
		packets: claim.Budget{Burst: 512, PerSecond: 256}, streams: claim.Budget{Burst: 64, PerSecond: 16},
		maxOpen: 16, maxHeld: maxStream, dropped: map[Cause]uint64{},
	}
}

// allowPacket reports whether a packet is within its source's limits, and counts it as dropped if not.
func (l *limiter) packet(from netip.Addr, size int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.source(from)
	switch {
	case size == 0 || size > maxPacket:
		l.drop(s, from, PacketSize)
	case !s.packets.Take(l.now()):
		l.drop(s, from, PacketRate)
	default:
		return true
	}
	return false
}

// admitStream returns a quota for a new stream, or nil if its source has exceeded its limits.
func (l *limiter) stream(from netip.Addr) *quota {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.source(from)
	if s.open >= s.maxOpen || !s.streams.Take(l.now()) {
		l.drop(s, from, StreamRate)
		return nil
	}
	s.open++
	return &quota{limiter: l, source: s, from: from}
}

func (l *limiter) source(from netip.Addr) *source {
	if !l.knows(from) {
		return l.others
	}
	s := l.sources[from]
	if s == nil {
		if len(l.sources) >= maxSources {
			l.prune()
		}
		s = newSource()
		l.sources[from] = s
	}
	return s
}

// pruneSources discards all per-member state, after adding its drop counts to those of unknown hosts.
func (l *limiter) prune() {
	for _, s := range l.sources {
		for cause, n := range s.dropped {
			l.others.dropped[cause] += n
		}
	}
	clear(l.sources)
}

func (l *limiter) drop(s *source, from netip.Addr, cause Cause) {
	s.dropped[cause]++
	if now := l.now(); now.Sub(s.logged) >= floodEvery {
		s.logged = now
		l.log.Warn("dropped gossip that exceeds a limit", "from", from, "cause", cause, "count", s.dropped[cause])
	}
}

// countDrop counts a drop that happened after the rate limits, and so is not attributed to a source.
func (l *limiter) count(cause Cause) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rest[cause]++
}

// recordSocketDrops records the kernel's cumulative count of packets dropped by the socket.
func (l *limiter) overflow(total uint32) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rest[SocketFull] += uint64(total - l.socket)
	l.socket = total
}

func (l *limiter) dropped() []Dropped {
	l.mu.Lock()
	defer l.mu.Unlock()
	var out []Dropped
	add := func(from netip.Addr, counts map[Cause]uint64) {
		for cause, n := range counts {
			if n > 0 {
				out = append(out, Dropped{From: from, Cause: cause, Count: n})
			}
		}
	}
	add(netip.Addr{}, l.others.dropped)
	add(netip.Addr{}, l.rest)
	for from, s := range l.sources {
		add(from, s.dropped)
	}
	slices.SortFunc(out, func(a, b Dropped) int {
		return cmp.Or(a.From.Compare(b.From), cmp.Compare(a.Cause, b.Cause))
	})
	return out
}

// streamQuota tracks one open stream's use of its source's limits.
type quota struct {
	limiter *limiter
	source  *source
	from    netip.Addr
	held    int
	once    sync.Once
}

// reserveBytes charges n more bytes to the stream, and reports whether they are within the limits.
func (q *quota) read(n int) bool {
	q.limiter.mu.Lock()
	defer q.limiter.mu.Unlock()
	if q.source.held+n > q.source.maxHeld || q.limiter.held+n > maxHeld {
		q.limiter.drop(q.source, q.from, StreamSize)
		return false
	}
	q.source.held += n
	q.limiter.held += n
	q.held += n
	return true
}

// release returns the stream's slot and bytes to its source. It is idempotent.
func (q *quota) leave() {
	q.once.Do(func() {
		q.limiter.mu.Lock()
		defer q.limiter.mu.Unlock()
		q.source.open--
		q.source.held -= q.held
		q.limiter.held -= q.held
	})
}
