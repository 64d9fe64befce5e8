//go:build kernel

package conflist

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// withCapabilities calls do as root with only the capabilities in the mask, as in a container.
func withCapabilities(mask uint32, do func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread exits with the goroutine
		data := [2]unix.CapUserData{{Effective: mask, Permitted: mask}}
		err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &data[0])
		if err == nil {
			err = do()
		}
		done <- err
	}()
	return <-done
}

// TestInstallInOtherUsersDirectoryNeedsDACOverride covers Kubespray, where the user kube owns the CNI directories and
// their files.
func TestInstallInOtherUsersDirectoryNeedsDACOverride(t *testing.T) {
	dir, binary := t.TempDir(), filepath.Join(t.TempDir(), "plugin")
	installed := filepath.Join(dir, "kith-cni")
	if err := errors.Join(os.WriteFile(binary, []byte("new"), 0o755), os.WriteFile(installed, []byte("old"), 0o755),
		os.Chown(installed, 999, 0), os.Chown(dir, 999, 0), os.Chmod(dir, 0o755)); err != nil {
		t.Fatal(err)
	}
	install := func() error { return errors.Join(Install(binary, dir, "kith-cni"), writeList(dir)) }
	if err := withCapabilities(0, install); err == nil || !strings.Contains(err.Error(), "DAC_OVERRIDE") {
		t.Errorf("without capabilities: got %v, want an error that names DAC_OVERRIDE", err)
	}
	if err := withCapabilities(1<<unix.CAP_DAC_OVERRIDE, install); err != nil {
		t.Errorf("with DAC_OVERRIDE: %v", err)
	}
	if got, err := os.ReadFile(installed); string(got) != "new" {
		t.Errorf("got binary %q and error %v, want the new one", got, err)
	}
}
