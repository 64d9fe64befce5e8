package capture

import (
	"errors"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// socketWaiter waits until a socket is readable without registering the socket with the Go runtime's poller.
//
// Both simpler designs waste CPU. A socket registered with the poller wakes a thread for every message, even while no
// goroutine is waiting. Blocking in poll(2) keeps the runtime's sysmon thread active for 10 ms per call, in about sixty
// short sleeps. Instead, the socket is added to a one-shot epoll(7) instance, and only that instance is registered with
// the poller, so there is one wakeup per wait.
//
// In an idle process, a Go timer also wakes sysmon, and so does every system call that the runtime is told about
// (entersyscall in runtime/proc.go). The waiter therefore sleeps on a timerfd(2), and makes only raw system calls, none
// of which blocks.
type socketWaiter struct {
	socket       int
	epoll, timer *os.File
}

func newSocketWaiter(socket int) (*socketWaiter, error) {
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, err
	}
	err = errors.Join(unix.SetNonblock(fd, true), unix.EpollCtl(fd, unix.EPOLL_CTL_ADD, socket, &unix.EpollEvent{Events: unix.EPOLLONESHOT}))
	if err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	timer, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return &socketWaiter{socket, os.NewFile(uintptr(fd), "epoll"), os.NewFile(uintptr(timer), "timer")}, nil
}

// wait blocks until the socket has a message or an error. It fails once interrupt has been called.
func (w *socketWaiter) wait() error {
	raw, err := w.epoll.SyscallConn()
	if err != nil {
		return err
	}
	waited := raw.Read(func(fd uintptr) bool {
		var event unix.EpollEvent
		ready, _, errno := unix.RawSyscall6(unix.SYS_EPOLL_PWAIT, fd, uintptr(unsafe.Pointer(&event)), 1, 0, 0, 0)
		if errno != 0 {
			err = errno
		} else if ready == 0 {
			err = unix.EpollCtl(int(fd), unix.EPOLL_CTL_MOD, w.socket, &unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLONESHOT})
		}
		return ready > 0 || err != nil
	})
	return errors.Join(waited, err)
}

// sleep blocks for d, if d is positive. It fails once interrupt has been called.
func (w *socketWaiter) sleep(d time.Duration) error {
	if d <= 0 {
		return nil
	}
	if err := w.setTimer(d); err != nil {
		return err
	}
	return w.awaitTimer()
}

// setTimer makes awaitTimer return after d. It may be called while another goroutine waits.
func (w *socketWaiter) setTimer(d time.Duration) error {
	raw, err := w.timer.SyscallConn()
	if err != nil {
		return err
	}
	d = max(d, time.Nanosecond) // zero would stop the timer
	set := raw.Control(func(fd uintptr) {
		err = unix.TimerfdSettime(int(fd), 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(d.Nanoseconds())}, nil)
	})
	return errors.Join(set, err)
}

// awaitTimer blocks until the timer has expired. It fails once interrupt has been called.
func (w *socketWaiter) awaitTimer() error {
	raw, err := w.timer.SyscallConn()
	if err != nil {
		return err
	}
	return raw.Read(func(fd uintptr) bool {
		var expirations [8]byte
		_, err := rawRead(int(fd), expirations[:])
		return !errors.Is(err, unix.EAGAIN)
	})
}

// rawRead reads from a non-blocking descriptor without waking the runtime's sysmon thread.
func rawRead(fd int, b []byte) (int, error) {
	n, _, errno := unix.RawSyscall(unix.SYS_READ, uintptr(fd), uintptr(unsafe.Pointer(&b[0])), uintptr(len(b)))
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}

func (w *socketWaiter) interrupt() {
	_ = w.epoll.SetReadDeadline(time.Unix(0, 1))
	_ = w.timer.SetReadDeadline(time.Unix(0, 1))
}

func (w *socketWaiter) close() {
	_ = w.epoll.Close()
	_ = w.timer.Close()
}
