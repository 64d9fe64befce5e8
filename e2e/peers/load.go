package peers

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/window"
)

// Ports of the sockets that the benchmark opens in the pods.
const (
	streamPort      = 7801
	echoPort        = 7802
	connectPort     = 7803
	probePort       = 7804
	secondProbePort = 7805
)

const (
	concurrentDialers = 4
	bufferLen         = 256 << 10
	echoLen           = 64
	socketTimeout     = 5 * time.Second // timeout of each send and receive call
)

// podSocket creates an IPv4 socket in a pod's network namespace, and binds it to port unless that is 0.
func podSocket(e *window.End, kind int, port int) (int, error) {
	fd := -1
	err := e.Inside(func() error {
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

func podSockaddr(e *window.End, port int) unix.Sockaddr {
	return &unix.SockaddrInet4{Port: port, Addr: e.Address.As4()}
}

func listenTCP(e *window.End, port int) (int, error) {
	fd, err := podSocket(e, unix.SOCK_STREAM, port)
	if err != nil {
		return -1, err
	}
	return fd, unix.Listen(fd, 4096)
}

// streamTCP sends data on one TCP connection for the duration d, and returns the number of bytes received.
func streamTCP(from, to *window.End, d time.Duration) (int, error) {
	listener, err := listenTCP(to, streamPort)
	if err != nil {
		return 0, err
	}
	defer unix.Close(listener)
	sender, err := podSocket(from, unix.SOCK_STREAM, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(sender)
	if err := connectRetryingEINTR(sender, podSockaddr(to, streamPort)); err != nil {
		return 0, fmt.Errorf("connect %s → %s: %w", from.Address, to.Address, err)
	}
	receiver, _, err := unix.Accept4(listener, unix.SOCK_CLOEXEC)
	for errors.Is(err, unix.EINTR) {
		receiver, _, err = unix.Accept4(listener, unix.SOCK_CLOEXEC)
	}
	if err != nil {
		return 0, err
	}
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

// echoUDP performs sequential UDP round trips for the duration d, and returns their number.
func echoUDP(from, to *window.End, d time.Duration) (int, error) {
	near, err := podSocket(from, unix.SOCK_DGRAM, echoPort)
	if err != nil {
		return 0, err
	}
	defer unix.Close(near)
	far, err := podSocket(to, unix.SOCK_DGRAM, echoPort)
	if err != nil {
		return 0, err
	}
	if err := errors.Join(unix.Connect(near, podSockaddr(to, echoPort)), unix.Connect(far, podSockaddr(from, echoPort))); err != nil {
		return 0, err
	}
	var over atomic.Bool
	var answering sync.WaitGroup
	answering.Go(func() {
		defer unix.Close(far)
		buffer := make([]byte, echoLen)
		for !over.Load() {
			if n, err := unix.Read(far, buffer); err == nil {
				_, _ = unix.Write(far, buffer[:n])
			}
		}
	})
	count, buffer := 0, make([]byte, echoLen)
	for start := time.Now(); time.Since(start) < d && err == nil; count++ {
		if _, err = unix.Write(near, buffer); err == nil {
			_, err = unix.Read(near, buffer)
		}
		for errors.Is(err, unix.EINTR) {
			_, err = unix.Read(near, buffer)
		}
	}
	over.Store(true)
	_, _ = unix.Write(near, buffer) // wake up the echo server, so that it exits
	answering.Wait()
	if err != nil {
		return 0, fmt.Errorf("echo %s → %s: %w", from.Address, to.Address, err)
	}
	return count, nil
}

// measureConnects opens TCP connections from several threads for the duration d, and returns the latency of each. It
// closes them with a reset, so that no source port stays in TIME_WAIT.
func measureConnects(from, to *window.End, threads int, d time.Duration) ([]time.Duration, error) {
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
			errs[i] = from.Inside(func() error {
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
