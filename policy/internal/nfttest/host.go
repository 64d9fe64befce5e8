//go:build kernel

package nfttest

import (
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
)

// RequireOwnedTables skips a test on kernels without NFT_TABLE_F_PERSIST. It checks the kernel version instead of using
// Kith's feature probe, so that a broken probe makes the test fail instead of being skipped.
func RequireOwnedTables(t *testing.T) {
	t.Helper()
	if kithtest.IsLinuxBefore(t, 6, 9) {
		t.Skip("NOT CHECKED here: persistent owned tables require Linux 6.9")
	}
}

// InUserNamespace re-runs the calling test in a child process with a new user namespace. It returns true in the child,
// which should go on with the test. In the parent, it waits for the child and returns false. The test must be a
// top-level test.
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
