package peers

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/window"
)

// Ports of the sockets that the benchmark opens in the pods.
const (
	echoPort        = 7802
	connectPort     = 7803
	probePort       = 7804
	secondProbePort = 7805
	firstStreamPort = 7810
)

const (
	concurrentDialers = 4
	bufferLen         = 256 << 10
	echoLen           = 64
	socketTimeout     = 5 * time.Second // timeout of each send and receive call
)

// podSocket creates an IPv4 socket in a pod's network namespace, and binds it to port unless that is 0.
func podSocket(e *window.Endpoint, kind int, port int) (int, error) {
	fd := -1
	err := e.InNetns(func() error {
		var err error
		fd, err = unix.Socket(unix.AF_INET, kind|unix.SOCK_CLOEXEC, 0)
		return err
	})
	if err != nil {
		return -1, err
	}
	limit := unix.NsecToTimeval(int64(socketTimeout))
	err = errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &limit),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &limit),
	)
	if err == nil && port > 0 {
		err = unix.Bind(fd, &unix.SockaddrInet4{Port: port})
	}
	if err != nil {
		unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

func podSockaddr(e *window.Endpoint, port int) unix.Sockaddr {
	return &unix.SockaddrInet4{Port: port, Addr: e.Address.As4()}
}

func listenTCP(e *window.Endpoint, port int) (int, error) {
	fd, err := podSocket(e, unix.SOCK_STREAM, port)
	if err != nil {
		return -1, err
	}
	return fd, unix.Listen(fd, 4096)
}

// connectTCP returns both sockets of a new TCP connection.
func connectTCP(from, to *window.Endpoint, port int) (clientFD, serverFD int, err error) {
	listener, err := listenTCP(to, port)
	if err != nil {
		return -1, -1, err
	}
	defer unix.Close(listener)
	if clientFD, err = podSocket(from, unix.SOCK_STREAM, 0); err != nil {
		return -1, -1, err
	}
	if err = connectRetryingEINTR(clientFD, podSockaddr(to, port)); err == nil {
		serverFD, _, err = unix.Accept4(listener, unix.SOCK_CLOEXEC)
		for errors.Is(err, unix.EINTR) {
			serverFD, _, err = unix.Accept4(listener, unix.SOCK_CLOEXEC)
		}
	}
	if err != nil {
		unix.Close(clientFD)
		return -1, -1, fmt.Errorf("connect %s → %s: %w", from.Address, to.Address, err)
	}
	return clientFD, serverFD, nil
}

// streamTCP sends data on parallel TCP connections for the duration d, and returns the number of bytes received.
func streamTCP(from, to *window.Endpoint, connections int, d time.Duration) (int, error) {
	var received atomic.Int64
	var all sync.WaitGroup
	errs := make([]error, connections)
	for i := range connections {
		all.Go(func() {
			var n int
			n, errs[i] = streamOnce(from, to, firstStreamPort+i, d)
			received.Add(int64(n))
		})
	}
	all.Wait()
	return int(received.Load()), errors.Join(errs...)
}

func streamOnce(from, to *window.Endpoint, port int, d time.Duration) (int, error) {
	sender, receiver, err := connectTCP(from, to, port)
	if err != nil {
		return 0, err
	}
	defer unix.Close(sender)
	defer unix.Close(receiver)
	arrived := make(chan int)
	go func() {
		sum, buffer := 0, make([]byte, bufferLen)
		for {
			n, err := unix.Read(receiver, buffer)
			if n <= 0 && !errors.Is(err, unix.EINTR) {
				arrived <- sum
				return
			}
			sum += max(n, 0)
		}
	}()
	buffer := make([]byte, bufferLen)
	for start := time.Now(); time.Since(start) < d && err == nil; {
		if _, err = unix.Write(sender, buffer); errors.Is(err, unix.EINTR) {
			err = nil
		}
	}
	err = errors.Join(err, unix.Shutdown(sender, unix.SHUT_WR))
	return <-arrived, err
}

// echoTCP performs sequential round trips on one TCP connection for the duration d, and returns their number.
func echoTCP(from, to *window.Endpoint, d time.Duration) (int, error) {
	clientFD, serverFD, err := connectTCP(from, to, echoPort)
	if err != nil {
		return 0, err
	}
	defer unix.Close(clientFD)
	defer unix.Close(serverFD)
	return echo(clientFD, serverFD, 1, d)
}

// echoUDP performs UDP round trips for the duration d, inFlight at a time, and returns their number.
func echoUDP(from, to *window.Endpoint, inFlight int, d time.Duration) (int, error) {
	clientFD, err := podSocket(from, unix.SOCK_DGRAM, echoPort)
	if err != nil {
		return 0, err
	}
	defer unix.Close(clientFD)
	serverFD, err := podSocket(to, unix.SOCK_DGRAM, echoPort)
	if err != nil {
		return 0, err
	}
	defer unix.Close(serverFD)
	if err := errors.Join(unix.Connect(clientFD, podSockaddr(to, echoPort)), unix.Connect(serverFD, podSockaddr(from, echoPort))); err != nil {
		return 0, err
	}
	return echo(clientFD, serverFD, inFlight, d)
}

// echo sends requests on clientFD and responds to them on serverFD, and returns the number of responses. A lost message
// is an error. The first request travels alone, because a policy agent may hold back a connection's first packet.
func echo(clientFD, serverFD, inFlight int, d time.Duration) (int, error) {
	var answering sync.WaitGroup
	answering.Go(func() {
		for buffer := make([]byte, echoLen); transfer(unix.Read, serverFD, buffer) == nil && transfer(unix.Write, serverFD, buffer) == nil; {
		}
	})
	defer answering.Wait()
	defer func() { _ = unix.Shutdown(serverFD, unix.SHUT_RD) }() // ends the echo server's read
	buffer, start := make([]byte, echoLen), time.Now()
	sent, received := 0, 0
	for {
		for limit := min(inFlight, received+1); sent-received < limit && (sent == 0 || time.Since(start) < d); sent++ {
			if err := transfer(unix.Write, clientFD, buffer); err != nil {
				return 0, fmt.Errorf("send request %d: %w", sent+1, err)
			}
		}
		if received == sent {
			return received, nil
		}
		if err := transfer(unix.Read, clientFD, buffer); err != nil {
			return 0, fmt.Errorf("receive response %d of %d: %w", received+1, sent, err)
		}
		received++
	}
}

// transfer reads or writes one whole message.
func transfer(call func(int, []byte) (int, error), fd int, message []byte) error {
	n, err := call(fd, message)
	for errors.Is(err, unix.EINTR) {
		n, err = call(fd, message)
	}
	if err == nil && n != len(message) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// measureConnects opens TCP connections from several threads for the duration d, and returns the latency of each. It
// closes them with a reset, so that no source port stays in TIME_WAIT.
func measureConnects(from, to *window.Endpoint, threads int, d time.Duration) ([]time.Duration, error) {
	listener, err := listenTCP(to, connectPort)
	if err != nil {
		return nil, err
	}
	var accepting sync.WaitGroup
	accepting.Go(func() {
		for {
			fd, _, err := unix.Accept4(listener, unix.SOCK_CLOEXEC)
			switch {
			case err == nil:
				unix.Close(fd)
			case errors.Is(err, unix.EINVAL): // the listener was shut down
				return
			}
		}
	})
	elapsed, errs := make([][]time.Duration, threads), make([]error, threads)
	var all sync.WaitGroup
	for i := range threads {
		all.Go(func() {
			errs[i] = from.InNetns(func() error {
				for start := time.Now(); time.Since(start) < d; {
					once, err := connectOnce(podSockaddr(to, connectPort))
					if err != nil {
						return fmt.Errorf("connect %s → %s: %w", from.Address, to.Address, err)
					}
					elapsed[i] = append(elapsed[i], once)
				}
				return nil
			})
		})
	}
	all.Wait()
	err = unix.Shutdown(listener, unix.SHUT_RDWR)
	accepting.Wait()
	unix.Close(listener)
	return slices.Concat(elapsed...), errors.Join(append(errs, err)...)
}

// connectOnce opens one TCP connection and returns its latency. The calling thread must be in the client's network
// namespace.
func connectOnce(to unix.Sockaddr) (time.Duration, error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	limit := unix.NsecToTimeval(int64(socketTimeout))
	err = errors.Join(unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &limit))
	if err != nil {
		return 0, err
	}
	start := time.Now()
	err = connectRetryingEINTR(fd, to)
	return time.Since(start), err
}

// connectRetryingEINTR connects a blocking socket. If a signal from the Go runtime interrupts connect(2), the handshake
// continues, so it calls connect again to wait for the result.
func connectRetryingEINTR(fd int, to unix.Sockaddr) error {
	err := unix.Connect(fd, to)
	for errors.Is(err, unix.EINTR) || errors.Is(err, unix.EALREADY) {
		err = unix.Connect(fd, to)
	}
	if errors.Is(err, unix.EISCONN) {
		return nil
	}
	return err
}
