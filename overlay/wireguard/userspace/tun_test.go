package userspace

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// TestTUNErrorIncludesRemedy checks that a TUN error keeps its cause, gains advice for the operator, and is written to
// the file from which the agent reads wireguard-go's errors.
func TestTUNErrorIncludesRemedy(t *testing.T) {
	for cause, want := range map[error]string{
		unix.EPERM: "runc 1.2.0 to 1.2.3", unix.EACCES: "userspaceWireGuard.privileged", unix.EROFS: "CONFIG_TUN",
		unix.ENODEV: "CONFIG_TUN", unix.EBUSY: "resource busy",
	} {
		err := addTUNRemedy(fmt.Errorf("open %s: %w", tunDevicePath, cause))
		if !errors.Is(err, cause) || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
		path := filepath.Join(t.TempDir(), "folder", "kith0.problem")
		if err := writeProblemFile(path, err); err != nil {
			t.Fatal(err)
		}
		if text, err := os.ReadFile(path); err != nil || !strings.Contains(string(text), want) {
			t.Errorf("%q %v", text, err)
		}
	}
}
