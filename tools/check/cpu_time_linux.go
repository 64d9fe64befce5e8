package main

import (
	"encoding/binary"
	"os"
	"runtime"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// measureCPUTime calls run, and returns the CPU time of the programs that run starts from the calling goroutine, with
// all their descendants. The result is zero if the kernel refuses the counter, as Debian's does without root.
//
// The counter is an inherited perf event, because a command's resource usage omits a test cluster: the kernel discards
// the times of a PID namespace's processes when their init process is killed.
func measureCPUTime(run func()) time.Duration {
	// Only the children of this thread inherit the counter. It stays disabled for the thread itself.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	counter, err := openTaskClock(unix.PerfBitInherit | unix.PerfBitDisabled | unix.PerfBitEnableOnExec)
	if err != nil {
		run()
		return 0
	}
	defer counter.Close()
	// If a child inherits all events, a context switch may swap them with the parent's, and the counter then ends with
	// that child (context_equiv in kernel/events/core.c). One event that is not inherited prevents the swap.
	anchor, err := openTaskClock(unix.PerfBitDisabled)
	run()
	if err != nil {
		return 0
	}
	defer anchor.Close()
	var total time.Duration
	if err := binary.Read(counter, binary.NativeEndian, &total); err != nil {
		return 0
	}
	return total
}

// openTaskClock opens a counter of the calling thread's CPU time.
func openTaskClock(flags uint64) (*os.File, error) {
	attributes := unix.PerfEventAttr{
		Type:   unix.PERF_TYPE_SOFTWARE,
		Config: unix.PERF_COUNT_SW_TASK_CLOCK,
		Size:   uint32(unsafe.Sizeof(unix.PerfEventAttr{})),
		Bits:   flags,
	}
	const thisThread, anyCPU, noGroup = 0, -1, -1
	fd, err := unix.PerfEventOpen(&attributes, thisThread, anyCPU, noGroup, unix.PERF_FLAG_FD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), "task clock"), nil
}
