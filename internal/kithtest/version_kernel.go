//go:build kernel

package kithtest

import (
	"fmt"
	"os"
	"testing"
)

// IsLinuxBefore reports whether the running kernel is older than the given version.
func IsLinuxBefore(t testing.TB, wantMajor, wantMinor int) bool {
	t.Helper()
	release, err := os.ReadFile("/proc/sys/kernel/osrelease")
	if err != nil {
		t.Fatalf("read the kernel's version: %v", err)
	}
	var major, minor int
	if _, err := fmt.Sscanf(string(release), "%d.%d", &major, &minor); err != nil {
		t.Fatalf("parse the kernel's version: %v", err)
	}
	return major < wantMajor || major == wantMajor && minor < wantMinor
}
