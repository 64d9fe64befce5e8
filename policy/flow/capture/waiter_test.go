package capture

import (
	"errors"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// TestWaitReturnsOnlyWhenReadable checks messages that arrive before and during a wait, and that interrupt aborts a
// wait.
func TestWaitReturnsOnlyWhenReadable(t *testing.T) {
	w, peer := newPairedWaiter(t)
	send := func() { _, _ = unix.Write(peer, []byte{1}) }
	for i := range 100 {
		if i%2 == 0 {
			send()
		} else {
			time.AfterFunc(time.Duration(i)*time.Microsecond, send)
		}
		waited := w.wait()
		if _, err := unix.Read(w.socket, make([]byte, 1)); waited != nil || err != nil {
			t.Fatalf("message %d: wait: %v, read: %v", i, waited, err)
		}
	}
	time.AfterFunc(time.Millisecond, w.interrupt)
	if err := w.wait(); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("after interrupt: got %v, want ErrDeadlineExceeded", err)
	}
}

func TestSleepLastsItsDurationUnlessInterrupted(t *testing.T) {
	w, _ := newPairedWaiter(t)
	for _, d := range []time.Duration{-time.Second, 0, time.Nanosecond, 5 * time.Millisecond, 5 * time.Millisecond} {
		start := time.Now()
		if err := w.sleep(d); err != nil || time.Since(start) < d {
			t.Errorf("sleep(%v): returned %v after %v", d, err, time.Since(start))
		}
	}
	time.AfterFunc(time.Millisecond, w.interrupt)
	if err := w.sleep(time.Hour); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("after interrupt: got %v, want ErrDeadlineExceeded", err)
	}
}

// newPairedWaiter returns a waiter for one end of a socket pair, and the other end.
func newPairedWaiter(t *testing.T) (w *socketWaiter, peer int) {
	t.Helper()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err == nil {
		w, err = newSocketWaiter(pair[0])
	}
	if err != nil {
		t.Fatal(err)
	}
	timeout := time.AfterFunc(time.Minute, w.interrupt)
	t.Cleanup(func() {
		timeout.Stop()
		w.close()
		_, _ = unix.Close(pair[0]), unix.Close(pair[1])
	})
	return w, pair[1]
}
