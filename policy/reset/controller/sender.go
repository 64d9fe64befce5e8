package controller

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/reset"
)

// The Sender makes at most attemptsPerRound attempts in each roundInterval, so that its segments fit in the queues on
// their path.
const (
	attemptsPerRound = 64
	roundInterval    = 10 * time.Millisecond
)

// drainTimeout allows a retry of each attempt, and leaves most of the agent's grace period to its other tasks.
const drainTimeout = time.Second

// resetCopies is how often a RST is sent, unless a veth carries it. Nothing acknowledges a RST, so a loss goes
// unnoticed.
const resetCopies = 3

type (
	// Conntrack reads and deletes the node's conntrack entries.
	Conntrack interface {
		Each(func(conntrack.Connection, func() conntrack.EntryKey)) error
		FindTCP(from, to netip.AddrPort) (conntrack.Connection, conntrack.EntryKey, error)
		Delete([]conntrack.EntryKey) (int, error)
	}
	// Prober sends segments and receives their responses. Package kernel implements it.
	Prober interface {
		Listen(all map[reset.Socket]bool, added []reset.Socket) error
		Probe(reset.End, *cni.Attachment) (reset.ProbeOutcome, error)
		Read() (reset.ProbeResponse, error)
		Reset(reset.ProbeResponse, *cni.Attachment) error
		Close() error
	}
)

// SenderOptions are the dependencies of a Sender.
type SenderOptions struct {
	Log         *slog.Logger
	Conntrack   Conntrack
	OpenProber  func() (Prober, error)
	Attachments func() []cni.Attachment
	// NextNode returns the node to which the tunnel carries packets between two IPs, or "" unless the source is in this
	// node's pod CIDRs.
	NextNode   func(source, destination netip.Addr) string
	SendToNode func(node string, message []byte)
	// OnReset, if not nil, is called once for each end that this node resets. It must not block.
	OnReset func(reset.Notice)
}

// Sender resets the ends of connections in the background.
type Sender struct {
	SenderOptions
	counts   [reset.CauseCount]atomic.Uint64
	queued   atomic.Int32 // the number of jobs in the queue
	wakeup   chan struct{}
	messages chan message

	mu       sync.Mutex
	incoming []*job

	// Only the goroutine of Run uses the fields below.
	queue   queue
	pods    map[netip.Addr]*cni.Attachment // as of the last round
	session *session                       // nil while no probe waits for its response
	summary summary
}

// session is an open Prober, with the ends that it has probed.
type session struct {
	Prober
	probed    map[reset.Socket]bool
	responses chan reset.ProbeResponse
	closed    chan struct{}
}

// summary describes the work since the last log message.
type summary struct {
	reset, unanswered, dropped int
	err                        error
	logged                     time.Time
}

// NewSender returns a Sender, which sends nothing until Run is called.
func NewSender(o SenderOptions) *Sender {
	return &Sender{SenderOptions: o, wakeup: make(chan struct{}, 1), messages: make(chan message, maxQueuedMessages)}
}

// Counts returns the number of ends that the Sender has reset, by cause.
func (s *Sender) Counts() map[string]uint64 {
	counts := map[string]uint64{}
	for cause := range reset.CauseCount {
		counts[cause.String()] = s.counts[cause].Load()
	}
	return counts
}

// Reset queues ends, and returns immediately. The caller must have deleted their conntrack entries.
func (s *Sender) Reset(cause reset.Cause, ends []reset.End) {
	if len(ends) == 0 {
		return
	}
	pods := s.podsByIP()
	s.mu.Lock()
	defer s.mu.Unlock()
	// One end more than the limit lets the queue notice the overflow.
	for _, e := range ends[:min(len(ends), MaxEnds+1-len(s.incoming))] {
		j := &job{Notice: reset.Notice{End: e, Cause: cause}}
		if peer := pods[e.Remote.Addr()]; peer != nil {
			j.peerVeth = peer.HostInterface
		}
		s.incoming = append(s.incoming, j)
	}
	task.Wake(s.wakeup)
}

func (s *Sender) podsByIP() map[netip.Addr]*cni.Attachment {
	pods := map[netip.Addr]*cni.Attachment{}
	for _, pod := range s.Attachments() {
		for _, a := range pod.Addresses {
			pods[a] = &pod
		}
	}
	return pods
}

// Run sends notices, probes and resets until ctx is canceled.
func (s *Sender) Run(ctx context.Context) error {
	defer s.closeSession()
	var nextRound time.Time
	for {
		var responses <-chan reset.ProbeResponse
		if s.session != nil {
			responses = s.session.responses
		}
		select {
		case <-ctx.Done():
			return nil
		case <-s.wakeup:
			s.takeIncoming()
		case m := <-s.messages:
			s.onMessage(m)
		case r := <-responses:
			s.onResponse(r)
		case <-timerAt(s.queue.next(), nextRound):
			s.drainResponses()
			s.runRound()
			nextRound = time.Now().Add(roundInterval)
		}
		if s.session != nil && len(s.session.probed) == 0 && len(s.queue.byAttempts[0]) == 0 {
			s.closeSession()
		}
		s.logSummary()
	}
}

// AfterDrain returns a context that is canceled once ctx is done and no end waits for its reset, but at most
// drainTimeout after ctx. Run needs that context to finish its queue, and so does whatever carries the Sender's
// messages.
func (s *Sender) AfterDrain(ctx context.Context) context.Context {
	drained, cancel := context.WithCancel(context.WithoutCancel(ctx))
	context.AfterFunc(ctx, func() {
		defer cancel()
		for start := time.Now(); s.waitingEnds() > 0; time.Sleep(roundInterval) {
			if time.Since(start) >= drainTimeout {
				s.Log.Info("stopping with unfinished resets; some TCP connections may hang", "ends", s.waitingEnds())
				return
			}
		}
	})
	return drained
}

func (s *Sender) waitingEnds() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.incoming) + int(s.queued.Load())
}

func (s *Sender) takeIncoming() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, j := range s.incoming {
		s.enqueue(j)
	}
	s.incoming = nil
}

func (s *Sender) enqueue(j *job) bool {
	j.due = time.Now()
	isQueued := s.queue.add(j)
	s.queued.Store(int32(len(s.queue.jobs)))
	if !isQueued {
		s.summary.dropped++
	}
	return isQueued
}

func (s *Sender) finish(j *job) {
	s.queue.remove(j.Socket)
	s.queued.Store(int32(len(s.queue.jobs)))
	if s.session != nil {
		delete(s.session.probed, j.Socket)
	}
}

func (s *Sender) runRound() {
	s.pods = s.podsByIP()
	var wanted []*job
	for _, j := range s.queue.takeDue(time.Now(), attemptsPerRound) {
		switch {
		case j.attempts > maxAttempts:
			if s.finish(j); j.resets == 0 {
				s.summary.unanswered++
			}
		case s.isSuperseded(j):
			s.finish(j)
		case j.resets > 0:
			s.sendReset(j, j.response)
		default:
			wanted = append(wanted, j)
		}
	}
	if direct := s.sendNotices(wanted); len(direct) > 0 {
		s.noteError(s.probe(direct))
	}
}

// isSuperseded reports whether a segment with the job's addresses could belong to another connection. Ports are reused
// quickly toward a Service, and behind a node's IP.
func (s *Sender) isSuperseded(j *job) bool {
	if peer := s.pods[j.Remote.Addr()]; peer != nil && peer.HostInterface != j.peerVeth {
		return true
	}
	entry, _, err := s.Conntrack.FindTCP(j.Local, j.Remote)
	s.noteError(err)
	return err != nil || j.IsReusedBy(entry)
}

func (s *Sender) probe(jobs []*job) error {
	if err := s.openSession(); err != nil {
		return err
	}
	var added []reset.Socket
	for _, j := range jobs {
		if !s.session.probed[j.Socket] {
			s.session.probed[j.Socket] = true
			added = append(added, j.Socket)
		}
	}
	if err := s.session.Listen(s.session.probed, added); err != nil {
		return err
	}
	for _, j := range jobs {
		outcome, err := s.session.Probe(j.End, s.pods[j.Local.Addr()])
		s.noteError(err)
		if outcome == reset.Aborted {
			s.count(j)
		}
		if outcome != reset.ProbeSent {
			s.finish(j)
		}
	}
	return nil
}

func (s *Sender) onResponse(r reset.ProbeResponse) {
	switch j := s.queue.jobs[r.Socket]; {
	case !s.session.probed[r.Socket]:
	case r.IsNew || r.IsOpen && !s.isSuperseded(j):
		s.sendReset(j, r)
	default:
		s.finish(j)
	}
}

func (s *Sender) sendReset(j *job, r reset.ProbeResponse) {
	pod := s.pods[j.Local.Addr()]
	if s.session.Reset(r, pod) != nil {
		return // the next probe reports a lasting error
	}
	if r.IsOpen && j.resets == 0 {
		s.count(j)
	}
	j.response, j.resets = r, j.resets+1
	if pod != nil || r.IsNew || j.resets == resetCopies {
		s.finish(j)
	}
}

// drainResponses handles the queued responses and messages, so that a starved node retries nothing that has succeeded.
func (s *Sender) drainResponses() {
	for range len(s.messages) {
		s.onMessage(<-s.messages)
	}
	if s.session != nil {
		for range len(s.session.responses) {
			s.onResponse(<-s.session.responses)
		}
	}
}

func (s *Sender) openSession() error {
	if s.session != nil {
		return nil
	}
	prober, err := s.OpenProber()
	if err != nil {
		return err
	}
	s.session = &session{prober, map[reset.Socket]bool{}, make(chan reset.ProbeResponse, 4*attemptsPerRound), make(chan struct{})}
	go s.session.readResponses()
	return nil
}

func (s *session) readResponses() {
	for r, err := s.Read(); err == nil; r, err = s.Read() {
		select {
		case s.responses <- r:
		case <-s.closed:
			return
		}
	}
}

func (s *Sender) closeSession() {
	if s.session != nil {
		close(s.session.closed)
		s.noteError(s.session.Close())
		s.session = nil
	}
}

func (s *Sender) count(j *job) {
	s.counts[j.Cause].Add(1)
	s.summary.reset++
	if s.OnReset != nil {
		s.OnReset(j.Notice)
	}
}

func (s *Sender) noteError(err error) { s.summary.err = cmp.Or(s.summary.err, err) }

// logSummary logs the work that was done once the queue is empty, and once a minute until then.
func (s *Sender) logSummary() {
	done := s.summary
	if len(s.queue.jobs) > 0 && time.Since(done.logged) < time.Minute {
		return
	}
	s.summary = summary{logged: time.Now()}
	if done.reset+done.unanswered > 0 {
		s.Log.Info("reset TCP connections", "ends", done.reset, "unanswered", done.unanswered)
	}
	if done.dropped > 0 {
		s.Log.Warn("too many TCP connections ended at once; some are not reset and may hang", "limit", MaxEnds)
	}
	if done.err != nil {
		s.Log.Warn("failed to reset some TCP connections; they may hang", "error", done.err)
	}
}
