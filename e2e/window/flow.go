package window

import (
	"encoding/binary"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// clockBase is the zero point of the timestamps in records, on this process's monotonic clock.
var clockBase = time.Now()

// Flow sends one timestamped message (a record) per period from one pod to another, as a UDP datagram or on a TCP
// connection.
type Flow struct {
	From, To *Endpoint

	sender     *Sender
	id         uint32
	sendFD     int
	acceptedFD int           // receiver's socket of a TCP flow; 0 for UDP
	target     unix.Sockaddr // destination of a UDP flow; nil for TCP

	mu         sync.Mutex
	stats      FlowStats
	statsSince time.Time
	prevSent   time.Duration // send time of the previous record, since clockBase
}

// FlowStats holds the delivery statistics of the records that a flow sent since the last call to [Flow.ResetStats].
type FlowStats struct {
	Sent, Delivered     int
	FirstArrival        time.Time     // arrival time of the first delivered record
	LastEarlyLoss       time.Time     // send time of the last lost record before the first delivered one
	LastDeliveredSentAt time.Time     // send time of the last delivered record
	LongestGap          time.Duration // longest interval between two arrivals
	lastArrival         time.Time
}

func (f *Flow) String() string {
	return fmt.Sprintf("%s (%s) → %s (%s)", f.From.Address, f.From.Node, f.To.Address, f.To.Node)
}

// record is the payload of one datagram, or one fixed-size message on a TCP connection.
type record struct {
	flowID         uint32
	sent, prevSent time.Duration // send times of this record and the previous one, since clockBase
}

const recordSize = 4 + 8 + 8

func (r record) encode() (b [recordSize]byte) {
	binary.BigEndian.PutUint32(b[:], r.flowID)
	binary.BigEndian.PutUint64(b[4:], uint64(r.sent))
	binary.BigEndian.PutUint64(b[12:], uint64(r.prevSent))
	return b
}

func decodeRecord(b [recordSize]byte) record {
	return record{
		flowID: binary.BigEndian.Uint32(b[:]),
		sent:   time.Duration(binary.BigEndian.Uint64(b[4:])), prevSent: time.Duration(binary.BigEndian.Uint64(b[12:])),
	}
}

// send sends one record. It ignores errors: a pod that has no routes yet cannot send, which counts as denied.
func (f *Flow) send() {
	f.mu.Lock()
	r := record{flowID: f.id, sent: time.Since(clockBase), prevSent: f.prevSent}
	f.prevSent = r.sent
	f.stats.Sent++
	f.mu.Unlock()
	datagram := r.encode()
	if f.target == nil {
		_ = unix.Send(f.sendFD, datagram[:], unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		return
	}
	_ = unix.Sendto(f.sendFD, datagram[:], unix.MSG_DONTWAIT, f.target)
}

// connect opens the flow's TCP connection, and starts receiving on it. If TCP retransmits a record, the record still
// carries the time of its original write.
func (f *Flow) connect() error {
	listener, err := f.To.socket(unix.SOCK_STREAM, f.port())
	if err != nil {
		return err
	}
	defer unix.Close(listener)
	if err := unix.Listen(listener, 1); err != nil {
		return err
	}
	if f.sendFD, err = f.From.socket(unix.SOCK_STREAM, f.port()); err != nil {
		return err
	}
	for _, option := range []struct{ level, name int }{{unix.IPPROTO_TCP, unix.TCP_NODELAY}, {unix.IPPROTO_TCP, unix.TCP_SYNCNT}} {
		if err := unix.SetsockoptInt(f.sendFD, option.level, option.name, 1); err != nil {
			return err
		}
	}
	if err := unix.Connect(f.sendFD, sockaddr(f.To.Address, f.port())); err != nil {
		return err
	}
	if f.acceptedFD, _, err = unix.Accept4(listener, unix.SOCK_CLOEXEC); err != nil {
		return err
	}
	go f.readRecords()
	return nil
}

// readRecords receives records from the TCP connection until it closes.
func (f *Flow) readRecords() {
	defer unix.Close(f.acceptedFD)
	var buf [recordSize]byte
	for filled := 0; ; {
		n, err := unix.Read(f.acceptedFD, buf[filled:])
		if err == unix.EINTR {
			continue
		}
		if n <= 0 {
			return
		}
		if filled += n; filled == recordSize {
			filled = 0
			f.countDelivery(decodeRecord(buf), time.Now())
		}
	}
}

// port returns the port that is reserved for this flow.
func (f *Flow) port() uint16 { return uint16(firstFlowPort + f.id%flowPortCount) }

func (f *Flow) countDelivery(r record, now time.Time) {
	at := clockBase.Add(r.sent)
	f.mu.Lock()
	defer f.mu.Unlock()
	if at.Before(f.statsSince) {
		return
	}
	if f.stats.Delivered == 0 {
		f.stats.FirstArrival, f.stats.LastEarlyLoss = now, clockBase.Add(r.prevSent)
	} else {
		f.stats.LongestGap = max(f.stats.LongestGap, now.Sub(f.stats.lastArrival))
	}
	f.stats.Delivered++
	f.stats.LastDeliveredSentAt, f.stats.lastArrival = at, now
}

// ResetStats resets the flow's statistics. From then on, records sent before at are not counted.
func (f *Flow) ResetStats(at time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.statsSince, f.stats = at, FlowStats{}
}

// Stats returns the flow's statistics since the last ResetStats.
func (f *Flow) Stats() FlowStats {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.stats
}

// Stop stops sending. Datagrams that are still in flight are counted when they arrive.
func (f *Flow) Stop() {
	f.sender.mu.Lock()
	defer f.sender.mu.Unlock()
	if _, runs := f.sender.flows[f.id]; !runs {
		return
	}
	delete(f.sender.flows, f.id)
	if f.acceptedFD > 0 {
		_ = unix.Shutdown(f.acceptedFD, unix.SHUT_RDWR)
	}
	unix.Close(f.sendFD)
}
