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

// Cause says why something that came was dropped before memberlist or the verifier read it.
type Cause string

// The causes. Those about packets and streams are counted by address, the others for all together.
const (
	PacketRate  Cause = "packet-rate"  // more packets than one address may send
	PacketSize  Cause = "packet-size"  // a packet larger than members send
	StreamRate  Cause = "stream-rate"  // more streams than one address may open, one after another or at once
	StreamSize  Cause = "stream-size"  // a stream with more than all that a cluster knows
	SocketFull  Cause = "socket-full"  // the kernel had no room left
	QueueFull   Cause = "queue-full"   // memberlist had no room left
	InboxFull   Cause = "inbox-full"   // messages came faster than they were read
	MessageSize Cause = "message-size" // a name, a record or a message longer than members send
	BadMessage  Cause = "bad-message"  // a message that is none, or not from whom it says
	Unreadable  Cause = "unreadable"   // it bears the cluster's key, and is no message
)

// Dropped is how much was dropped unread. From is zero for all addresses at which no member is known.
type Dropped struct {
	From  netip.Addr
	Cause Cause
	Count uint64
}

// What one address may send, and what all may that are not a member's together: some ten times what a member of a
// large cluster does send.
const (
	maxPacket = 2048
	maxStream = 8 << 20
	maxHeld   = 3 * maxStream // in all streams together

	maxSources = 8192
	floodEvery = time.Minute
)

// limiter bounds what members and strangers cost before anything they send is decrypted. Each member's address has a
// budget of its own: who floods takes nothing from the others. All addresses at which no member is known share one.
type limiter struct {
	knows func(netip.Addr) bool
	now   func() time.Time
	log   *slog.Logger

	mu      sync.Mutex
	sources map[netip.Addr]*source // members'
	others  *source
	rest    map[Cause]uint64
	held    int    // bytes in all open streams
	socket  uint32 // the kernel's count of what its socket dropped
}

// source is what came from one address, or from all others.
type source struct {
	packets, streams claim.Budget
	open, maxOpen    int
	held, maxHeld    int // bytes in open streams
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

// packet says whether a packet may be read.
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

// stream says whether a stream may be opened; nil: no.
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

// prune keeps only the counts of all sources.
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

// count counts what was lost behind the limiter.
func (l *limiter) count(cause Cause) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rest[cause]++
}

// overflow takes the kernel's count of what the socket dropped since it was opened.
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

// quota is what one open stream has of its source's share.
type quota struct {
	limiter *limiter
	source  *source
	from    netip.Addr
	held    int
	once    sync.Once
}

// read says whether so many bytes more may be held.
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

// leave gives the share back, once.
func (q *quota) leave() {
	q.once.Do(func() {
		q.limiter.mu.Lock()
		defer q.limiter.mu.Unlock()
		q.source.open--
		q.source.held -= q.held
		q.limiter.held -= q.held
	})
}
