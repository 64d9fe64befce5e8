package agent

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// timerSlack is how much longer than requested a thread may sleep. It equals the resolution of Go's timers on Linux.
const timerSlack = time.Millisecond

// relaxTimers sets the timer slack of all threads, which new threads inherit. See PR_SET_TIMERSLACK(2const).
//
// Whenever the process wakes up, the Go runtime's monitor thread (sysmon) polls every 20 µs until the work is done. With
// the default slack, those polls take a fifth of an idle agent's CPU time.
func relaxTimers() error {
	_, _, errno := syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(timerSlack.Nanoseconds()), 0)
	if errno != 0 {
		return errno
	}
	return nil
}
