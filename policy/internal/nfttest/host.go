package nfttest

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"
)

// RequireOwnedTables skips a test on kernels without NFT_TABLE_F_PERSIST. It checks the kernel version instead of
// probing, so that a broken probe fails the test.
func RequireOwnedTables(t *testing.T) {
	t.Helper()
	release, err := os.ReadFile("/proc/sys/kernel/osrelease")
	if err != nil {
		t.Fatalf("read the kernel's version: %v", err)
	}
	var major, minor int
	if _, err := fmt.Sscanf(string(release), "%d.%d", &major, &minor); err != nil {
		t.Fatalf("parse the kernel's version: %v", err)
	}
	if major < 6 || major == 6 && minor < 9 {
		t.Skipf("NOT CHECKED here: persistent owned tables require Linux 6.9, and this is %d.%d", major, minor)
	}
}

// InUserNamespace reports whether the test is running in a new user namespace. If not, it first runs the test, which
// must be a top-level one, again in a child process that has such a namespace.
func InUserNamespace(t *testing.T) bool {
	t.Helper()
	const inside = "KITH_IN_USER_NAMESPACE"
	if os.Getenv(inside) != "" {
		return true
	}
	root := []syscall.SysProcIDMap{{Size: 1}}
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), inside+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET, UidMappings: root, GidMappings: root}
	out, err := cmd.CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		t.Fatalf("run in a user namespace: %v", err)
	}
	return false
}
