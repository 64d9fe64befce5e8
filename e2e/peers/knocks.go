package peers

import (
	"encoding/binary"
	"errors"
	"runtime"
	"sort"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/window"
)

// prober sends numbered UDP datagrams from one pod to another at a steady rate, and records which arrive. With many
// source ports, each datagram is a new connection. With one source port, they form one long-lived connection, and the
// receiver replies, because conntrack considers a connection established only after a reply.
type knocks struct {
	out, in  int
	answers  int // sender's socket for replies; 0 if no replies are sent
	target   unix.Sockaddr
	port     int // destination port
	ports    int
	period   time.Duration
	began    time.Time
	quit     chan struct{}
	running  sync.WaitGroup
	mu       sync.Mutex
	sent     []time.Duration // send time of each datagram, since startTime
	received []time.Duration // arrival time of each datagram, since startTime; 0 if it has not arrived
}

const (
	firstPort = 10000
	manyPorts = 50000
	oneHeld   = 1
)

// startProber starts sending a datagram every period to a port of the pod to, cycling through ports source ports.
func knock(from, to *window.End, port, ports int, period time.Duration) (*knocks, error) {
	k := &knocks{target: at(to, 0), port: port, ports: ports, period: period, began: time.Now(), quit: make(chan struct{})}
	var err error
	if k.in, err = socket(to, unix.SOCK_DGRAM, port); err != nil {
		return nil, err
	}
	err = from.Inside(func() error {
		k.out, err = unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
		return err
	})
	if err == nil && ports == oneHeld {
		k.answers, err = socket(from, unix.SOCK_DGRAM, firstPort)
	}
	short := unix.NsecToTimeval(int64(50 * time.Millisecond)) // lets the receiver check for stop
	if err = errors.Join(err, unix.SetsockoptTimeval(k.in, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &short)); err != nil {
		unix.Close(k.in)
		return nil, err
	}
	k.running.Go(k.send)
	k.running.Go(k.receive)
	return k, nil
}

const (
	ipHeader, udpHeader = 20, 8
	knockLen            = ipHeader + udpHeader + 8
)

// buildPacket returns an IPv4 UDP packet whose payload is its sequence number. The kernel fills in the IP header's
// length, source address and checksum.
func (k *knocks) packet(number int) [knockLen]byte {
	var p [knockLen]byte
	p[0], p[8], p[9] = 0x45, 64, unix.IPPROTO_UDP
	address := k.target.(*unix.SockaddrInet4).Addr
	copy(p[16:], address[:])
	udp := p[ipHeader:]
	binary.BigEndian.PutUint16(udp, uint16(firstPort+number%k.ports))
	binary.BigEndian.PutUint16(udp[2:], uint16(k.port))
	binary.BigEndian.PutUint16(udp[4:], udpHeader+8)
	binary.BigEndian.PutUint64(udp[udpHeader:], uint64(number))
	return p
}

// send sends datagrams until stop is called. It sleeps with nanosleep on its own thread, because Go's timers have only
// millisecond resolution.
func (k *knocks) send() {
	runtime.LockOSThread()
	defer unix.Close(k.out)
	for {
		select {
		case <-k.quit:
			return
		default:
		}
		k.mu.Lock()
		number := len(k.sent)
		k.sent, k.received = append(k.sent, time.Since(k.began)), append(k.received, 0)
		k.mu.Unlock()
		p := k.packet(number)
		_ = unix.Sendto(k.out, p[:], 0, k.target) // a pod without routes cannot send, which counts as denied
		pause := unix.NsecToTimespec(int64(k.period))
		_ = unix.Nanosleep(&pause, nil)
	}
}

func (k *knocks) receive() {
	defer unix.Close(k.in)
	var buffer [64]byte
	for {
		n, sender, err := unix.Recvfrom(k.in, buffer[:], 0)
		if err != nil || n != 8 {
			select {
			case <-k.quit:
				return
			default:
				continue
			}
		}
		now := time.Since(k.began)
		if k.answers > 0 {
			_ = unix.Sendto(k.in, buffer[:n], unix.MSG_DONTWAIT, sender)
		}
		k.mu.Lock()
		if number := binary.BigEndian.Uint64(buffer[:]); number < uint64(len(k.received)) && k.received[number] == 0 {
			k.received[number] = now
		}
		k.mu.Unlock()
	}
}

func (k *knocks) stop() {
	close(k.quit)
	k.running.Wait()
	if k.answers > 0 {
		unix.Close(k.answers)
	}
}

func (k *knocks) count() (delivered int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, r := range k.received {
		if r > 0 {
			delivered++
		}
	}
	return delivered
}

// firstArrival returns the arrival time of the first delivered datagram that was sent after the given time, or the zero
// time if there is none.
func (k *knocks) first(after time.Time) time.Time {
	k.mu.Lock()
	defer k.mu.Unlock()
	since := after.Sub(k.began)
	for i := sort.Search(len(k.sent), func(i int) bool { return k.sent[i] >= since }); i < len(k.sent); i++ {
		if k.received[i] > 0 {
			return k.began.Add(k.received[i])
		}
	}
	return time.Time{}
}

// awaitAllowed waits until a datagram sent after change arrives, and returns the time from change to its arrival. It
// returns false if limit expires first.
func (k *knocks) opens(change time.Time, limit time.Duration) (time.Duration, bool) {
	for time.Since(change) < limit {
		if first := k.first(change); !first.IsZero() {
			return first.Sub(change), true
		}
		time.Sleep(time.Millisecond)
	}
	return 0, false
}

// lossesUntilDenied is the number of consecutive lost datagrams after which the traffic counts as denied.
const inRow = 20

// awaitDenied waits until datagrams stop arriving, and returns the time from change until the last delivered one was
// sent. flight is the maximum transit time of a datagram. It returns false if limit expires first.
func (k *knocks) closes(change time.Time, flight, limit time.Duration) (time.Duration, bool) {
	for time.Since(change) < limit {
		if last, over := k.last(change, flight); over {
			return last.Sub(change), true
		}
		time.Sleep(time.Millisecond)
	}
	return 0, false
}

// lastDelivered returns the send time of the last delivered datagram, or change if that is later. It also reports
// whether lossesUntilDenied datagrams have been lost since.
func (k *knocks) last(change time.Time, flight time.Duration) (time.Time, bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	since := change.Sub(k.began)
	i := len(k.sent) - 1
	for i >= 0 && k.sent[i] > since && k.received[i] == 0 {
		i--
	}
	over := len(k.sent) > i+inRow && time.Since(k.began)-k.sent[i+inRow] > flight
	if i < 0 || k.sent[i] <= since {
		return change, over
	}
	return k.began.Add(k.sent[i]), over
}

// medianLatency returns the median transit time of the delivered datagrams, and false if none was delivered.
func (k *knocks) delay() (time.Duration, bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	var took []time.Duration
	for i, r := range k.received {
		if r > 0 {
			took = append(took, r-k.sent[i])
		}
	}
	return window.SpreadOf(took).P50, len(took) > 0
}
