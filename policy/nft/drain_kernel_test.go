//go:build kernel

package nft

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testsyscall"
)

// TestDrainWaitsWhereMembarrierDoesNot checks that Drain rolls back a transaction instead. It recognizes the
// transaction by refusing its socket. Counting the thread's sleeps would be unreliable, because an expedited grace
// period can end before the thread sleeps.
//
//kith:guest
func TestDrainWaitsWhereMembarrierDoesNot(t *testing.T) {
	ns := kithtest.NewNamespace(t)
	for name, kernel := range map[string]struct {
		membarrier unix.Errno
		maxCPUs    int
	}{"nohz_full": {unix.EINVAL, 2}, "one CPU": {0, 1}} {
		drain := func(results testsyscall.Results) (err error) {
			testsyscall.With(t, results, func() {
				limitCPUs(t, kernel.maxCPUs)
				kithtest.InNamespace(t, ns, func() { err = Drain() })
			})
			return err
		}
		results := testsyscall.Results{unix.SYS_MEMBARRIER: kernel.membarrier}
		if err := drain(results); err != nil {
			t.Errorf("%s: got %v, want no error", name, err)
		}
		results[unix.SYS_SOCKET] = unix.EMFILE
		if err := drain(results); !errors.Is(err, unix.EMFILE) {
			t.Errorf("%s: got %v without a netlink socket, want %v", name, err, unix.EMFILE)
		}
	}
}

// limitCPUs removes all but limit CPUs from the affinity mask of the calling thread.
func limitCPUs(t *testing.T, limit int) {
	var cpus unix.CPUSet
	err := unix.SchedGetaffinity(0, &cpus)
	for cpu := 0; cpus.Count() > limit; cpu++ {
		cpus.Clear(cpu)
	}
	if err := errors.Join(err, unix.SchedSetaffinity(0, &cpus)); err != nil {
		t.Error(err)
	}
}
