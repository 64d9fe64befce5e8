package hear

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// socketWaiter waits until a socket is readable without registering the socket with the Go runtime's poller.
//
// Both simpler designs waste CPU. A socket registered with the poller wakes a thread for every message, even while no
// goroutine is waiting. Blocking in poll(2) keeps the runtime's sysmon thread active for 10 ms per call, in about sixty
// short sleeps. Instead, the socket is added to a one-shot epoll(7) instance, and only that instance is registered with
// the poller, so there is one wakeup per wait.
type socketWaiter struct {
	socket int
	epoll  *os.File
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
	return &socketWaiter{socket, os.NewFile(uintptr(fd), "epoll")}, nil
}

// wait blocks until the socket has a message or an error. It fails once interrupt has been called.
func (w *socketWaiter) wait() error {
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

func (w *socketWaiter) interrupt() { _ = w.epoll.SetReadDeadline(time.Unix(0, 1)) }

func (w *socketWaiter) close() { _ = w.epoll.Close() }
