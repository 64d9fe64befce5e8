package hear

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
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pair[0])
	defer unix.Close(pair[1])
	w, err := newSocketWaiter(pair[0])
	if err != nil {
		t.Fatal(err)
	}
	defer w.close()
	defer time.AfterFunc(time.Minute, w.interrupt).Stop()
	send := func() { _, _ = unix.Write(pair[1], []byte{1}) }
	for i := range 100 {
		if i%2 == 0 {
			send()
		} else {
			time.AfterFunc(time.Duration(i)*time.Microsecond, send)
		}
		waited := w.wait()
		if _, err := unix.Read(pair[0], make([]byte, 1)); waited != nil || err != nil {
			t.Fatalf("message %d: wait: %v, read: %v", i, waited, err)
		}
	}
	time.AfterFunc(time.Millisecond, w.interrupt)
	if err := w.wait(); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("after interrupt: got %v, want ErrDeadlineExceeded", err)
	}
}
