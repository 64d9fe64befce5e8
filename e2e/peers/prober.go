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
// source ports, each datagram is a new connection. With one source port, all datagrams belong to one long-lived
// connection. In that case the receiver replies, because conntrack considers a connection established only after a
// reply.
type prober struct {
	sendFD, recvFD int
	replyFD        int // sender's socket for replies; 0 if no replies are sent
	target         unix.Sockaddr
	dstPort        int // destination port
	srcPortCount   int
	period         time.Duration
	startTime      time.Time
	quit           chan struct{}
	goroutines     sync.WaitGroup
	mu             sync.Mutex
	sendTimes      []time.Duration // send time of each datagram, since startTime
	arrivalTimes   []time.Duration // arrival time of each datagram, since startTime; 0 if it has not arrived
}

const (
	firstSrcPort  = 10000
	manySrcPorts  = 50000
	singleSrcPort = 1
)

// startProber starts sending one datagram per period from the pod from to the given port of the pod to. It cycles
// through srcPortCount source ports.
func startProber(from, to *window.Endpoint, port, srcPortCount int, period time.Duration) (*prober, error) {
	k := &prober{target: podSockaddr(to, 0), dstPort: port, srcPortCount: srcPortCount, period: period, startTime: time.Now(), quit: make(chan struct{})}
	var err error
	if k.recvFD, err = podSocket(to, unix.SOCK_DGRAM, port); err != nil {
		return nil, err
	}
	err = from.InNetns(func() error {
		k.sendFD, err = unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
		return err
	})
	if err == nil && srcPortCount == singleSrcPort {
		k.replyFD, err = podSocket(from, unix.SOCK_DGRAM, firstSrcPort)
	}
	// the receive timeout lets the receiver notice that stop was called
	short := unix.NsecToTimeval(int64(50 * time.Millisecond))
	if err = errors.Join(err, unix.SetsockoptTimeval(k.recvFD, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &short)); err != nil {
		unix.Close(k.recvFD)
		return nil, err
	}
	k.goroutines.Go(k.send)
	k.goroutines.Go(k.receive)
	return k, nil
}

const (
	ipHeaderLen, udpHeaderLen = 20, 8
	probePacketLen            = ipHeaderLen + udpHeaderLen + 8
)

// buildPacket returns an IPv4 UDP packet whose payload is its sequence number. The kernel fills in the IP header's
// length, source address and checksum.
func (pr *prober) buildPacket(number int) [probePacketLen]byte {
	var p [probePacketLen]byte
	p[0], p[8], p[9] = 0x45, 64, unix.IPPROTO_UDP
	address := pr.target.(*unix.SockaddrInet4).Addr
	copy(p[16:], address[:])
	udp := p[ipHeaderLen:]
	binary.BigEndian.PutUint16(udp, uint16(firstSrcPort+number%pr.srcPortCount))
	binary.BigEndian.PutUint16(udp[2:], uint16(pr.dstPort))
	binary.BigEndian.PutUint16(udp[4:], udpHeaderLen+8)
	binary.BigEndian.PutUint64(udp[udpHeaderLen:], uint64(number))
	return p
}

// send sends datagrams until stop is called. It sleeps with nanosleep on its own thread, because Go's timers have only
// millisecond resolution.
func (pr *prober) send() {
	runtime.LockOSThread()
	defer unix.Close(pr.sendFD)
	for {
		select {
		case <-pr.quit:
			return
		default:
		}
		pr.mu.Lock()
		number := len(pr.sendTimes)
		pr.sendTimes, pr.arrivalTimes = append(pr.sendTimes, time.Since(pr.startTime)), append(pr.arrivalTimes, 0)
		pr.mu.Unlock()
		p := pr.buildPacket(number)
		// ignore the error: a pod that has no routes yet cannot send, which counts as denied
		_ = unix.Sendto(pr.sendFD, p[:], 0, pr.target)
		pause := unix.NsecToTimespec(int64(pr.period))
		_ = unix.Nanosleep(&pause, nil)
	}
}

func (pr *prober) receive() {
	defer unix.Close(pr.recvFD)
	var buffer [64]byte
	for {
		n, sender, err := unix.Recvfrom(pr.recvFD, buffer[:], 0)
		if err != nil || n != 8 {
			select {
			case <-pr.quit:
				return
			default:
				continue
			}
		}
		now := time.Since(pr.startTime)
		if pr.replyFD > 0 {
			_ = unix.Sendto(pr.recvFD, buffer[:n], unix.MSG_DONTWAIT, sender)
		}
		pr.mu.Lock()
		if number := binary.BigEndian.Uint64(buffer[:]); number < uint64(len(pr.arrivalTimes)) && pr.arrivalTimes[number] == 0 {
			pr.arrivalTimes[number] = now
		}
		pr.mu.Unlock()
	}
}

func (pr *prober) stop() {
	close(pr.quit)
	pr.goroutines.Wait()
	if pr.replyFD > 0 {
		unix.Close(pr.replyFD)
	}
}

func (pr *prober) deliveredCount() (delivered int) {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	for _, r := range pr.arrivalTimes {
		if r > 0 {
			delivered++
		}
	}
	return delivered
}

// firstArrival returns the arrival time of the first delivered datagram that was sent after the given time, or the zero
// time if there is none.
func (pr *prober) firstArrival(after time.Time) time.Time {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	since := after.Sub(pr.startTime)
	for i := sort.Search(len(pr.sendTimes), func(i int) bool { return pr.sendTimes[i] >= since }); i < len(pr.sendTimes); i++ {
		if pr.arrivalTimes[i] > 0 {
			return pr.startTime.Add(pr.arrivalTimes[i])
		}
	}
	return time.Time{}
}

// awaitAllowed waits until a datagram sent after change arrives, and returns the time from change to its arrival. It
// returns false if limit expires first.
func (pr *prober) awaitAllowed(change time.Time, limit time.Duration) (time.Duration, bool) {
	for time.Since(change) < limit {
		if first := pr.firstArrival(change); !first.IsZero() {
			return first.Sub(change), true
		}
		time.Sleep(time.Millisecond)
	}
	return 0, false
}

// lossesUntilDenied is the number of consecutive lost datagrams after which the traffic counts as denied.
const lossesUntilDenied = 20

// awaitDenied waits until datagrams stop arriving, and returns the time from change until the last delivered one was
// sent. maxTransit is the maximum transit time of a datagram. It returns false if limit expires first.
func (pr *prober) awaitDenied(change time.Time, maxTransit, limit time.Duration) (time.Duration, bool) {
	for time.Since(change) < limit {
		if last, over := pr.lastDelivered(change, maxTransit); over {
			return last.Sub(change), true
		}
		time.Sleep(time.Millisecond)
	}
	return 0, false
}

// lastDelivered returns the send time of the last delivered datagram, or change if that is later. It also reports
// whether the next lossesUntilDenied datagrams are all lost, which means that each was sent more than maxTransit ago
// and has not arrived.
func (pr *prober) lastDelivered(change time.Time, maxTransit time.Duration) (time.Time, bool) {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	since := change.Sub(pr.startTime)
	i := len(pr.sendTimes) - 1
	for i >= 0 && pr.sendTimes[i] > since && pr.arrivalTimes[i] == 0 {
		i--
	}
	over := len(pr.sendTimes) > i+lossesUntilDenied && time.Since(pr.startTime)-pr.sendTimes[i+lossesUntilDenied] > maxTransit
	if i < 0 || pr.sendTimes[i] <= since {
		return change, over
	}
	return pr.startTime.Add(pr.sendTimes[i]), over
}

// medianLatency returns the median transit time of the delivered datagrams, and false if none was delivered.
func (pr *prober) medianLatency() (time.Duration, bool) {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	var elapsed []time.Duration
	for i, r := range pr.arrivalTimes {
		if r > 0 {
			elapsed = append(elapsed, r-pr.sendTimes[i])
		}
	}
	return window.PercentilesOf(elapsed).P50, len(elapsed) > 0
}
