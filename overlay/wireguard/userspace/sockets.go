package userspace

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/task"
)

// keepFragmentationOff makes the tunnel's sockets ignore the kernel's cached path MTU, until ctx is canceled. Any host
// can lower that MTU for ten minutes with a forged ICMP error, and the kernel would then fragment packets and reject
// GSO batches. Nodes find the real path MTU by probing instead.
//
// It polls, because wireguard-go opens sockets at any time and does not expose them.
func keepFragmentationOff(ctx context.Context, log *slog.Logger) {
	failures := &logDeduplicator{seen: make(map[string]*repeatState)}
	for {
		if err := disableFragmentation(); err != nil {
			if count, logNow := failures.shouldLog(err.Error(), time.Now()); logNow {
				log.Warn("failed to protect the tunnel's path MTU from forged ICMP errors", "error", err, repeatCountKey, count)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-task.AfterAligned(pollInterval):
		}
	}
}

// disableFragmentation makes all UDP sockets of this process send packets up to the link MTU without fragmenting them.
func disableFragmentation() error {
	const fdDir = "/proc/self/fd"
	files, err := os.ReadDir(fdDir)
	if err != nil {
		return fmt.Errorf("list open files: %w", err)
	}
	var failed error
	for _, file := range files {
		fd, err := strconv.Atoi(file.Name())
		if err != nil {
			return fmt.Errorf("list open files: %w", err)
		}
		// The call fails for a descriptor that is not a socket or has been closed since the listing.
		if protocol, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PROTOCOL); err == nil && protocol == unix.IPPROTO_UDP {
			failed = errors.Join(failed, disableFragmentationOn(fd))
		}
	}
	return failed
}

func disableFragmentationOn(fd int) error {
	domain, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
	if err != nil {
		return fmt.Errorf("read family of socket: %w", err)
	}
	level, option, probe := unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_PROBE
	if domain == unix.AF_INET6 {
		level, option, probe = unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_PROBE
	}
	if err := unix.SetsockoptInt(fd, level, option, probe); err != nil {
		return fmt.Errorf("disable fragmentation on socket: %w", err)
	}
	return nil
}
