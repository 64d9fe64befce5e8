package hear

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// waiter waits until a socket that the Go runtime does not know can be read. If the runtime knew it, each message would wake a thread,
// also while nobody waits. A thread of our own that waited in poll(2) would keep the runtime's monitor awake for 10 ms each time, in some
// sixty short sleeps. So the runtime gets an epoll(7) instance, which reports the socket once for each wait.
type waiter struct {
	socket int
	epoll  *os.File
}

func newWaiter(socket int) (*waiter, error) {
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, err
	}
	err = errors.Join(unix.SetNonblock(fd, true), unix.EpollCtl(fd, unix.EPOLL_CTL_ADD, socket, &unix.EpollEvent{Events: unix.EPOLLONESHOT}))
	if err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return &waiter{socket, os.NewFile(uintptr(fd), "epoll")}, nil
}

// wait returns when the socket has a message or an error, and fails after interrupt.
func (w *waiter) wait() error {
	raw, err := w.epoll.SyscallConn()
	if err != nil {
		return err
	}
	waited := raw.Read(func(fd uintptr) bool {
		ready := 0
		if err = unix.EpollCtl(int(fd), unix.EPOLL_CTL_MOD, w.socket, &unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLONESHOT}); err == nil {
			ready, err = unix.EpollWait(int(fd), make([]unix.EpollEvent, 1), 0)
		}
		return ready > 0 || err != nil
	})
	return errors.Join(waited, err)
}

func (w *waiter) interrupt() { _ = w.epoll.SetReadDeadline(time.Unix(0, 1)) }

func (w *waiter) close() { _ = w.epoll.Close() }
