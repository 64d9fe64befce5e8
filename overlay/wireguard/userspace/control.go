package userspace

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/task"
)

// controlDir is where WireGuard's tools look for control sockets.
const controlDir = "/var/run/wireguard"

// pollInterval is how often the process checks for a deleted control socket and for new UDP sockets. It polls instead
// of using inotify, because the kernel allows each user only a few inotify instances.
const pollInterval = time.Second

func controlPath(name string) string { return filepath.Join(controlDir, name+".sock") }

// listenUnix creates a Unix socket at path with mode 0600, replacing a stale one left by a dead process.
func listenUnix(path string) (*net.UnixListener, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return nil, err
	}
	addr := &net.UnixAddr{Name: path, Net: "unix"}
	l, err := net.ListenUnix("unix", addr)
	if errors.Is(err, unix.EADDRINUSE) {
		if err := removeStaleSocket(path); err != nil {
			return nil, err
		}
		l, err = net.ListenUnix("unix", addr)
	}
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

func removeStaleSocket(path string) error {
	c, err := net.Dial("unix", path)
	if err == nil {
		return errors.Join(fmt.Errorf("%s: another process is listening on it", path), c.Close())
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// serveControlSocket passes connections to handle until ctx is canceled, and recreates the socket if its file is
// deleted.
func serveControlSocket(ctx context.Context, l *net.UnixListener, handle func(net.Conn)) error {
	path := l.Addr().String()
	for {
		watched, stop := context.WithCancel(ctx)
		go closeWhenUnlinked(watched, l, path)
		err := acceptAll(l, handle)
		stop()
		if ctx.Err() != nil {
			return nil
		}
		if !errors.Is(err, net.ErrClosed) {
			return err
		}
		if l, err = listenUnix(path); err != nil {
			return err
		}
	}
}

func acceptAll(l *net.UnixListener, handle func(net.Conn)) error {
	for {
		c, err := l.Accept()
		if err != nil {
			return err
		}
		go handle(c)
	}
}

// closeWhenUnlinked closes l when ctx is canceled or its socket file is deleted.
func closeWhenUnlinked(ctx context.Context, l *net.UnixListener, path string) {
	defer l.Close()
	for {
		select {
		case <-ctx.Done():
			return
		case <-task.AfterAligned(pollInterval):
			if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
				return
			}
		}
	}
}
