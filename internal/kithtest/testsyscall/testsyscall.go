// Package testsyscall lets a kernel test replace the result of a system call.
package testsyscall

import (
	"runtime"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Results maps the numbers of system calls to the errno that each returns. An errno of 0 means success.
type Results map[uint32]unix.Errno

// With calls do on a separate thread, on which the given system calls do nothing but return their results, as on some
// other kernel. The thread is never reused, because its seccomp filter is permanent. The caller needs CAP_SYS_ADMIN.
func With(t testing.TB, results Results, do func()) {
	t.Helper()
	// The number of the system call is the first field of struct seccomp_data.
	filter := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}}
	for number, errno := range results {
		filter = append(filter,
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: number, Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(errno)})
	}
	filter = append(filter, unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW})
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread()
		if _, _, failed := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program))); failed != 0 {
			t.Errorf("install a seccomp filter: %v", failed)
			return
		}
		do()
	}()
	<-done
}
