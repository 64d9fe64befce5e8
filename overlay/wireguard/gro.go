package wireguard

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// GROTimeout is how long the kernel waits for the next segment of a TCP stream before it passes on the merged ones.
//
// Without a timeout, WireGuard's receive path ends its batch whenever decryption falls behind, which is usually after
// each packet. Every segment is then forwarded, filtered and acknowledged on its own. GRO never holds a segment with PSH
// or without data, and Linux sets PSH at the end of every write and of every burst.
const GROTimeout = 50 * time.Microsecond

// GROTimeoutForThisMachine returns GROTimeout on a physical x86 machine, and otherwise zero.
//
// The kernel restarts a timer for each segment that it holds. In a virtual machine that takes exits to the hypervisor,
// which can cost more than merging saves (BenchmarkGROTimer). Other architectures do not show whether they are virtual.
func GROTimeoutForThisMachine() time.Duration {
	if cpuinfo, err := os.ReadFile("/proc/cpuinfo"); err == nil && isPhysicalX86(string(cpuinfo)) {
		return GROTimeout
	}
	return 0
}

func isPhysicalX86(cpuinfo string) bool {
	words := strings.Fields(cpuinfo)
	return slices.Contains(words, "tsc") && !slices.Contains(words, "hypervisor")
}

// SetGROTimeout sets gro_flush_timeout of a device in the calling thread's network namespace.
//
// Only sysfs has the setting, and a container's /sys is read-only. The function therefore mounts sysfs again, without a
// mount point.
func SetGROTimeout(device string, timeout time.Duration) error {
	sysfs, err := unix.Fsopen("sysfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return fmt.Errorf("open sysfs: %w", err)
	}
	defer unix.Close(sysfs)
	if err := unix.FsconfigCreate(sysfs); err != nil {
		return fmt.Errorf("configure sysfs: %w", err)
	}
	root, err := unix.Fsmount(sysfs, unix.FSMOUNT_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("mount sysfs: %w", err)
	}
	defer unix.Close(root)
	path := fmt.Sprintf("/proc/self/fd/%d/class/net/%s/gro_flush_timeout", root, device)
	return os.WriteFile(path, strconv.AppendInt(nil, timeout.Nanoseconds(), 10), 0)
}
