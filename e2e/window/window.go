// Package window measures, packet by packet, when traffic between pods is allowed, starting at a pod's creation.
//
// An [Endpoint] is a pod's network namespace in the local test cluster, found as soon as the container runtime creates
// it, before CNI ADD. This process opens sockets in it, so no container has to run. A [Flow] periodically sends a
// datagram or a TCP message from one Endpoint to another, and counts what was sent and delivered. All nodes share the
// host's kernel, so all times are on one monotonic clock.
//
// Each flow has its own source port, so it never matches another flow's conntrack entry. A record counts as delivered
// only when it reaches a socket in the receiving pod. The tests decide which flows should pass.
package window

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"
	"unsafe"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/internal/nsenter"
)

const (
	listenPort    = 7777  // UDP port on which every Endpoint listens
	firstFlowPort = 10000 // start of the port range for flows
	flowPortCount = 50000
)

// Sender sends the records of a set of flows from one goroutine.
type Sender struct {
	mu            sync.Mutex
	flows         map[uint32]*Flow
	lastFlowID    uint32
	sendIntervals []time.Duration // measured intervals between rounds of sending
}

// StartSender returns a Sender that sends one record on each of its flows every period, until ctx is done.
func StartSender(ctx context.Context, period time.Duration) *Sender {
	l := &Sender{flows: map[uint32]*Flow{}}
	go l.sendLoop(ctx, period)
	return l
}

func (l *Sender) sendLoop(ctx context.Context, period time.Duration) {
	tick := time.NewTicker(period)
	defer tick.Stop()
	before := time.Now()
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-tick.C:
			l.mu.Lock()
			if len(l.flows) > 0 {
				l.sendIntervals = append(l.sendIntervals, now.Sub(before))
			}
			for _, f := range l.flows {
				f.send()
			}
			l.mu.Unlock()
			before = now
		}
	}
}

// IntervalPercentiles returns the distribution of the actual intervals between a flow's records.
func (l *Sender) IntervalPercentiles() Percentiles {
	l.mu.Lock()
	defer l.mu.Unlock()
	return PercentilesOf(l.sendIntervals)
}

// StartUDPFlow starts a UDP flow between the current addresses of two endpoints. It sends until it is stopped.
func (l *Sender) StartUDPFlow(from, to *Endpoint) (*Flow, error) {
	f := l.newFlow(from, to)
	var err error
	if f.sendFD, err = from.socket(unix.SOCK_DGRAM, f.port()); err != nil {
		return nil, fmt.Errorf("flow %s: %w", f, err)
	}
	f.target = sockaddr(to.Address, listenPort)
	to.addInboundFlow(f)
	l.register(f)
	return f, nil
}

// StartTCPFlow starts a flow on a new TCP connection, which policy must currently allow. It sends until it is stopped.
func (l *Sender) StartTCPFlow(from, to *Endpoint) (*Flow, error) {
	f := l.newFlow(from, to)
	if err := f.connect(); err != nil {
		return nil, fmt.Errorf("connection %s: %w", f, err)
	}
	l.register(f)
	return f, nil
}

func (l *Sender) newFlow(from, to *Endpoint) *Flow {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastFlowID++
	return &Flow{sender: l, id: l.lastFlowID, From: from, To: to}
}

func (l *Sender) register(f *Flow) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.flows[f.id] = f
}

// sockaddr returns an IPv6 socket address. All sockets are dual-stack, so an IPv4 address is mapped to IPv6.
func sockaddr(a netip.Addr, port uint16) unix.Sockaddr {
	return &unix.SockaddrInet6{Port: int(port), Addr: a.As16()}
}

// Endpoint is a pod's network namespace and IP address.
type Endpoint struct {
	Node           string
	Address        netip.Addr
	NetnsCreatedAt time.Time // when the network namespace appeared
	IPAssignedAt   time.Time // when the IP address appeared

	nodeRoot     string // root directory of the pod's node
	netnsPath    string
	ns           netns.NsHandle
	listenFD     int
	mu           sync.Mutex
	inboundFlows map[uint32]*Flow
	done         chan struct{}
}

// listen opens the Endpoint's UDP socket and starts receiving on it.
func (e *Endpoint) listen() error {
	var err error
	if e.listenFD, err = e.socket(unix.SOCK_DGRAM, listenPort); err != nil {
		return err
	}
	// The receive timeout lets the reader check periodically whether the Endpoint was closed.
	if err := unix.SetsockoptTimeval(e.listenFD, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 200_000}); err != nil {
		return err
	}
	if err := unix.SetsockoptInt(e.listenFD, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 4<<20); err != nil {
		return err
	}
	if err := unix.SetsockoptInt(e.listenFD, unix.SOL_SOCKET, unix.SO_TIMESTAMPNS, 1); err != nil {
		return err
	}
	e.inboundFlows = map[uint32]*Flow{}
	go e.readDatagrams()
	return nil
}

// socket creates a socket in the pod's network namespace and binds it to a port. The socket stays in that namespace,
// whichever thread uses it.
func (e *Endpoint) socket(kind int, port uint16) (int, error) {
	fd := -1
	err := e.InNetns(func() error {
		var err error
		fd, err = unix.Socket(unix.AF_INET6, kind|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		return unix.Bind(fd, &unix.SockaddrInet6{Port: int(port)})
	})
	if err != nil && fd >= 0 {
		unix.Close(fd)
	}
	return fd, err
}

// InNetns runs f in the pod's network namespace.
func (e *Endpoint) InNetns(f func() error) error { return nsenter.Do(e.ns, f) }

func (e *Endpoint) addInboundFlow(f *Flow) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.inboundFlows[f.id] = f
}

// readDatagrams delivers incoming records to their flows. It uses the kernel's receive timestamp, because this process
// may be scheduled much later.
func (e *Endpoint) readDatagrams() {
	var buf [64]byte
	var control [64]byte
	for {
		select {
		case <-e.done:
			unix.Close(e.listenFD)
			return
		default:
		}
		n, controlLen, _, _, err := unix.Recvmsg(e.listenFD, buf[:], control[:], 0)
		if err != nil || n != recordSize {
			continue
		}
		r := decodeRecord([recordSize]byte(buf[:]))
		e.mu.Lock()
		f := e.inboundFlows[r.flowID]
		e.mu.Unlock()
		if f != nil {
			f.countDelivery(r, receiveTime(control[:controlLen]))
		}
	}
}

// receiveTime converts the SCM_TIMESTAMPNS control message to the monotonic clock. It returns the current time if there
// is none.
func receiveTime(control []byte) time.Time {
	now := time.Now()
	messages, err := unix.ParseSocketControlMessage(control)
	if err != nil {
		return now
	}
	for _, m := range messages {
		var stamp unix.Timespec
		if m.Header.Type != unix.SCM_TIMESTAMPNS || len(m.Data) < int(unsafe.Sizeof(stamp)) {
			continue
		}
		stamp = *(*unix.Timespec)(unsafe.Pointer(&m.Data[0]))
		return now.Add(time.Unix(stamp.Unix()).Sub(now.Round(0)))
	}
	return now
}

// Close releases the pod's network namespace. The Endpoint's flows must have been stopped.
func (e *Endpoint) Close() error {
	close(e.done)
	return e.ns.Close()
}

// Percentiles summarizes a distribution of durations.
type Percentiles struct {
	Count              int
	P50, P90, P99, Max time.Duration
}

// PercentilesOf returns the percentiles of times.
func PercentilesOf(times []time.Duration) Percentiles {
	s := slices.Clone(times)
	slices.Sort(s)
	at := func(p int) time.Duration {
		if len(s) == 0 {
			return 0
		}
		return s[min(len(s)*p/100, len(s)-1)]
	}
	return Percentiles{len(s), at(50), at(90), at(99), at(100)}
}

func (s Percentiles) String() string {
	round := func(d time.Duration) time.Duration { return d.Round(100 * time.Microsecond) }
	return fmt.Sprintf("p50 %s, p90 %s, p99 %s, max %s (%d times)", round(s.P50), round(s.P90), round(s.P99), round(s.Max), s.Count)
}
