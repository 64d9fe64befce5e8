package window

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Stream sends numbered UDP datagrams from one pod to another at a steady rate, and catches up if the sender is
// delayed. It pauses while an eighth of a second's worth of datagrams is in flight. A lack of CPU time therefore cannot
// overflow a queue between the pods, so any loss is caused by the network under test.
type Stream struct {
	From, To *Endpoint

	rate           int // datagrams per second
	recvFD, sendFD int
	target         unix.Sockaddr
	startTime      time.Time
	quit           chan struct{}
	sender         sync.WaitGroup
	reader         sync.WaitGroup

	mu              sync.Mutex
	sendTimes       []time.Duration // send time of each datagram, since startTime
	receivedBySeq   []bool
	receivedCount   int // number of datagrams received
	highestReceived int // highest sequence number received, or -1
}

// maxBurst limits the datagrams per sendInterval while the sender catches up. receiveBufferSize is large enough to hold
// the backlog while the reader gets no CPU time.
const (
	maxBurst          = 32
	receiveBufferSize = 32 << 20
	sendInterval      = 2 * time.Millisecond
)

// NewStream starts a stream of rate datagrams per second between two pods. It uses the given UDP port in both pods,
// which nothing else may use.
func NewStream(from, to *Endpoint, port uint16, rate int) (*Stream, error) {
	s := &Stream{From: from, To: to, rate: rate, startTime: time.Now(), quit: make(chan struct{}), highestReceived: -1}
	s.target = &unix.SockaddrInet6{Port: int(port), Addr: to.Address.As16()}
	var err error
	if s.recvFD, err = to.socket(unix.SOCK_DGRAM, port); err != nil {
		return nil, fmt.Errorf("stream %s: %w", s, err)
	}
	if s.sendFD, err = from.socket(unix.SOCK_DGRAM, port); err != nil {
		unix.Close(s.recvFD)
		return nil, fmt.Errorf("stream %s: %w", s, err)
	}
	err = unix.SetsockoptInt(s.recvFD, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, receiveBufferSize)
	if err == nil {
		err = unix.SetsockoptTimeval(s.recvFD, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 100_000})
	}
	if err != nil {
		unix.Close(s.recvFD)
		unix.Close(s.sendFD)
		return nil, fmt.Errorf("stream %s: %w", s, err)
	}
	s.sender.Go(s.send)
	s.reader.Go(s.read)
	return s, nil
}

func (s *Stream) String() string { return fmt.Sprintf("%s → %s", s.From.Node, s.To.Node) }

func (s *Stream) send() {
	tick := time.NewTicker(sendInterval)
	defer tick.Stop()
	for {
		select {
		case <-s.quit:
			return
		case <-tick.C:
		}
		due := int(time.Since(s.startTime).Seconds() * float64(s.rate))
		for range min(due-s.nextSeq(), maxBurst, max(s.rate/8, 1)-s.inFlight()) {
			if !s.sendOne() {
				break
			}
		}
	}
}

func (s *Stream) nextSeq() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.sendTimes)
}

// inFlight returns the number of datagrams that may still arrive. Those are the datagrams sent within maxFlightTime,
// and after the newest one that has arrived.
func (s *Stream) inFlight() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	recent, _ := slices.BinarySearch(s.sendTimes, time.Since(s.startTime)-maxFlightTime)
	return len(s.sendTimes) - max(recent, s.highestReceived+1)
}

// sendOne sends the next datagram, and reports whether the kernel accepted it.
func (s *Stream) sendOne() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	var datagram [8]byte
	binary.BigEndian.PutUint64(datagram[:], uint64(len(s.sendTimes)))
	s.sendTimes, s.receivedBySeq = append(s.sendTimes, time.Since(s.startTime)), append(s.receivedBySeq, false)
	if err := unix.Sendto(s.sendFD, datagram[:], unix.MSG_DONTWAIT, s.target); err != nil {
		s.sendTimes, s.receivedBySeq = s.sendTimes[:len(s.sendTimes)-1], s.receivedBySeq[:len(s.receivedBySeq)-1]
		return false
	}
	return true
}

// read receives datagrams. After Stop, it returns once all have arrived, or maxFlightTime after the last was sent.
func (s *Stream) read() {
	buf := make([]byte, 16)
	for {
		n, _, err := unix.Recvfrom(s.recvFD, buf, 0)
		if err == nil && n == 8 {
			s.markReceived(binary.BigEndian.Uint64(buf))
			continue
		}
		select {
		case <-s.quit:
			if s.allReceived() || time.Since(s.lastSent()) > maxFlightTime {
				return
			}
		default:
		}
	}
}

// maxFlightTime is how long a datagram may be in flight before it counts as lost.
const maxFlightTime = 5 * time.Second

func (s *Stream) markReceived(number uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if number < uint64(len(s.receivedBySeq)) && !s.receivedBySeq[number] {
		s.receivedBySeq[number] = true
		s.receivedCount++
		s.highestReceived = max(s.highestReceived, int(number))
	}
}

func (s *Stream) allReceived() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.receivedCount == len(s.sendTimes)
}

func (s *Stream) lastSent() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.sendTimes) == 0 {
		return s.startTime
	}
	return s.startTime.Add(s.sendTimes[len(s.sendTimes)-1])
}

// Stop stops sending, and waits until the datagrams in flight have arrived or timed out.
func (s *Stream) Stop() {
	close(s.quit)
	s.sender.Wait()
	s.reader.Wait()
	unix.Close(s.recvFD)
	unix.Close(s.sendFD)
}

// Loss summarizes the packet loss of a Stream during a time interval.
type Loss struct {
	Sent, Lost int
	Bursts     []LossBurst
}

// LossBurst is a sequence of consecutive lost datagrams.
type LossBurst struct {
	First, Last time.Time // send times of the first and last lost datagram
	Count       int
}

// Loss returns the loss among the datagrams sent between from and to. The stream must have been stopped.
func (s *Stream) Loss(from, to time.Time) Loss {
	s.mu.Lock()
	defer s.mu.Unlock()
	var l Loss
	before := -2
	for i, offset := range s.sendTimes {
		at := s.startTime.Add(offset)
		if at.Before(from) || !at.Before(to) {
			continue
		}
		l.Sent++
		if s.receivedBySeq[i] {
			continue
		}
		l.Lost++
		if before != i-1 {
			l.Bursts = append(l.Bursts, LossBurst{First: at})
		}
		last := &l.Bursts[len(l.Bursts)-1]
		last.Last, before = at, i
		last.Count++
	}
	return l
}

func (l Loss) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d of %d lost", l.Lost, l.Sent)
	for i, r := range l.Bursts {
		if i == 10 {
			fmt.Fprintf(&b, "; %d runs more", len(l.Bursts)-i)
			break
		}
		fmt.Fprintf(&b, "; %d at %s for %s", r.Count, r.First.Format("15:04:05.000"), r.Last.Sub(r.First).Round(time.Millisecond))
	}
	return b.String()
}
