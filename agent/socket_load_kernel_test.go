//go:build kernel

package agent

import (
	"errors"
	"net/netip"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The load generator of BenchmarkCrossNode. Its client and server are two threads that block in raw system calls, so
// the Go scheduler adds nothing to their cost.

const (
	loadPort  = 5301
	chunkSize = 64 << 10
	udpWindow = 32 // datagrams in flight
	// connectionRate is per second. The flow recorder works in batches, so its cost per connection depends on the rate.
	connectionRate    = 90
	connectionSeconds = 4

	firstDistinctPort, lastDistinctPort = 11000, 29999
)

// workload is one kind of traffic. Both ends handle n units, and return an error if a unit is lost.
type workload struct {
	name           string
	socketType     int
	units          int
	client, server func(s loadSocket, n int) error
	// interval, if set, is the time from one unit to the next. Each unit then has its own connection.
	interval time.Duration
	// nextPort, if set, gives each connection another server port than loadPort.
	nextPort func() uint16
}

// loadSocket is a listening or bound socket for a server. For a client, it only has the server's address.
type loadSocket struct {
	fd, socketType int
	address        netip.AddrPort
}

func workloads() []workload {
	return []workload{
		{name: "request", socketType: unix.SOCK_STREAM, units: 500, client: sendRequests, server: answerRequests},
		{name: "stream", socketType: unix.SOCK_STREAM, units: 96, client: sendStream, server: discardStream},
		{name: "udp", socketType: unix.SOCK_DGRAM, units: 1280, client: sendDatagrams, server: echoDatagrams},
		connections(connectionRate),
	}
}

// connections returns a workload that opens a new connection for each request.
func connections(perSecond int) workload {
	return workload{
		name: "connect", socketType: unix.SOCK_STREAM, units: perSecond * connectionSeconds,
		client: sendRequests, server: answerRequests, interval: time.Second / time.Duration(perSecond),
	}
}

// distinctFlows returns a workload in which each connection has a new server port, and thus its own flow record.
func distinctFlows() workload {
	w, used := connections(connectionRate), 0
	w.nextPort = func() uint16 {
		used++
		return uint16(firstDistinctPort + used%(lastDistinctPort-firstDistinctPort))
	}
	return w
}

// rawCall makes a system call with a descriptor, a pointer and a number, and repeats it after a signal.
func rawCall(call uintptr, fd int, pointer unsafe.Pointer, number int) (int, error) {
	for {
		n, _, errno := unix.RawSyscall(call, uintptr(fd), uintptr(pointer), uintptr(number))
		if errno == 0 {
			return int(n), nil
		}
		if errno != unix.EINTR {
			return 0, errno
		}
	}
}

func rawRead(fd int, b []byte) (int, error) {
	return rawCall(unix.SYS_READ, fd, unsafe.Pointer(&b[0]), len(b))
}

func rawWrite(fd int, b []byte) (err error) {
	for n := 0; len(b) > 0 && err == nil; b = b[n:] {
		n, err = rawCall(unix.SYS_WRITE, fd, unsafe.Pointer(&b[0]), len(b))
	}
	return err
}

// open returns a new socket whose reads time out, and the server's address.
func (s loadSocket) open() (fd int, address unix.Sockaddr, err error) {
	family := unix.AF_INET6
	address = &unix.SockaddrInet6{Addr: s.address.Addr().As16(), Port: int(s.address.Port())}
	if s.address.Addr().Is4() {
		family, address = unix.AF_INET, &unix.SockaddrInet4{Addr: s.address.Addr().As4(), Port: int(s.address.Port())}
	}
	if fd, err = unix.Socket(family, s.socketType|unix.SOCK_CLOEXEC, 0); err == nil {
		err = unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, new(unix.NsecToTimeval(tunnelTimeout.Nanoseconds())))
	}
	return fd, address, err
}

func (s loadSocket) connected(use func(fd int) error) error {
	fd, address, err := s.open()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if err := unix.Connect(fd, address); err != nil {
		return err
	}
	return use(fd)
}

func (s loadSocket) accepted(use func(fd int) error) error {
	fd, err := rawCall(unix.SYS_ACCEPT, s.fd, nil, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	return use(fd)
}

// readToEnd discards data until the other end closes the connection.
func readToEnd(fd int, buffer []byte) error {
	for {
		if n, err := rawRead(fd, buffer); n == 0 {
			return err
		}
	}
}

func sendRequests(s loadSocket, n int) error {
	return s.connected(func(fd int) (err error) {
		var b [1]byte
		for i := 0; i < n && err == nil; i++ {
			if err = rawWrite(fd, b[:]); err == nil {
				_, err = rawRead(fd, b[:])
			}
		}
		return errors.Join(err, readToEnd(fd, b[:]))
	})
}

func answerRequests(s loadSocket, n int) error {
	return s.accepted(func(fd int) error { return echo(fd, make([]byte, 1), n) })
}

func echo(fd int, b []byte, n int) (err error) {
	for i := 0; i < n && err == nil; i++ {
		if _, err = rawRead(fd, b); err == nil {
			err = rawWrite(fd, b)
		}
	}
	return err
}

func sendStream(s loadSocket, n int) error {
	return s.connected(func(fd int) (err error) {
		chunk := make([]byte, chunkSize)
		for i := 0; i < n && err == nil; i++ {
			err = rawWrite(fd, chunk)
		}
		return errors.Join(err, unix.Shutdown(fd, unix.SHUT_WR), readToEnd(fd, chunk))
	})
}

func discardStream(s loadSocket, _ int) error {
	return s.accepted(func(fd int) error { return readToEnd(fd, make([]byte, 2*chunkSize)) })
}

func sendDatagrams(s loadSocket, n int) error {
	return s.connected(func(fd int) (err error) {
		var b [64]byte
		for i := 0; i < n+udpWindow && err == nil; i++ {
			if i >= udpWindow {
				_, err = rawRead(fd, b[:])
			}
			if i < n && err == nil {
				err = rawWrite(fd, b[:])
			}
		}
		return err
	})
}

func echoDatagrams(s loadSocket, n int) error {
	b := make([]byte, 64)
	_, client, err := unix.Recvfrom(s.fd, b, unix.MSG_PEEK)
	for errors.Is(err, unix.EINTR) {
		_, client, err = unix.Recvfrom(s.fd, b, unix.MSG_PEEK)
	}
	if err != nil {
		return err
	}
	return errors.Join(unix.Connect(s.fd, client), echo(s.fd, b, n))
}

// run runs the workload between two network namespaces, and returns the CPU time of the two ends.
func (w workload) run(t testing.TB, from, to *testNetns, at netip.Addr) time.Duration {
	t.Helper()
	// A thread in a raw system call keeps its P, and would block a garbage collection.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(4))
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	var sockets []loadSocket
	for _, port := range w.serverPorts() {
		s := w.listen(t, to, netip.AddrPortFrom(at, port))
		defer unix.Close(s.fd)
		sockets = append(sockets, s)
	}
	var used [2]time.Duration
	results := make(chan error)
	for i, ns := range []*testNetns{to, from} {
		go func() {
			results <- ns.do(func() (err error) {
				used[i], err = w.runEnd(sockets, ns == from)
				return err
			})
		}()
	}
	mustDo(t, w.name, errors.Join(<-results, <-results))
	return used[0] + used[1]
}

// serverPorts returns the ports of one run.
func (w workload) serverPorts() (ports []uint16) {
	if w.nextPort == nil {
		return []uint16{loadPort}
	}
	for range w.units {
		ports = append(ports, w.nextPort())
	}
	return ports
}

func (w workload) listen(t testing.TB, in *testNetns, at netip.AddrPort) loadSocket {
	t.Helper()
	s := loadSocket{socketType: w.socketType, address: at}
	mustDo(t, "listen", in.do(func() error {
		fd, address, err := s.open()
		s.fd = fd
		err = errors.Join(err, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1), unix.Bind(fd, address))
		if err == nil && w.socketType == unix.SOCK_STREAM {
			err = unix.Listen(fd, 128)
		}
		return err
	}))
	return s
}

// runEnd runs one end on the calling thread. It returns the thread's CPU time, without the client's sleeps.
func (w workload) runEnd(sockets []loadSocket, isClient bool) (used time.Duration, err error) {
	// The Go runtime would interrupt a thread that waits in a raw system call every 10 ms.
	preemption := unix.Sigset_t{}
	preemption.Val[0] = 1 << (unix.SIGURG - 1)
	if err := unix.PthreadSigmask(unix.SIG_BLOCK, &preemption, nil); err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, unix.PthreadSigmask(unix.SIG_UNBLOCK, &preemption, nil)) }()
	end, connections, units := w.server, 1, w.units
	if isClient {
		end = w.client
	}
	if w.interval > 0 {
		connections, units = w.units, 1
	}
	first := readClock(unix.CLOCK_MONOTONIC)
	for i := 0; i < connections && err == nil; i++ {
		if isClient {
			sleepUntil(first + time.Duration(i)*w.interval)
		}
		start := readClock(unix.CLOCK_THREAD_CPUTIME_ID)
		err = end(sockets[i%len(sockets)], units)
		used += readClock(unix.CLOCK_THREAD_CPUTIME_ID) - start
	}
	return used, err
}

// sleepUntil blocks the thread until CLOCK_MONOTONIC has the given value, or a signal arrives.
func sleepUntil(monotonic time.Duration) {
	until := unix.NsecToTimespec(monotonic.Nanoseconds())
	_, _, _ = unix.RawSyscall6(unix.SYS_CLOCK_NANOSLEEP, unix.CLOCK_MONOTONIC, unix.TIMER_ABSTIME, uintptr(unsafe.Pointer(&until)), 0, 0, 0)
}

// readClock returns zero for the clock of a process that has exited.
func readClock(clock int32) time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(clock, &now)
	return time.Duration(now.Nano())
}

func cpuTimeOfOtherProcesses(t testing.TB) map[int]time.Duration {
	entries, err := os.ReadDir("/proc")
	mustDo(t, "list processes", err)
	all := map[int]time.Duration{}
	for _, entry := range entries {
		if pid, err := strconv.Atoi(entry.Name()); err == nil && pid != os.Getpid() && !managesMemory(pid) {
			const schedulerClock = 2 // CPUCLOCK_SCHED; the encoding is that of clock_getcpuclockid(3)
			all[pid] = readClock(int32(^pid<<3 | schedulerClock))
		}
	}
	return all
}

// managesMemory reports whether a process is a kernel thread that rearranges memory in the background. One pass of
// khugepaged can take millions of instructions, whatever the traffic is.
func managesMemory(pid int) bool {
	name, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/comm") // the process may have exited
	return string(name) == "khugepaged\n" || strings.HasPrefix(string(name), "kcompactd")
}
