package node

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// TestRemoveCgroupTreeRetriesWhileBusy simulates a busy cgroup with a directory that contains a regular file. The file
// makes rmdir fail, as an exiting process does for a real cgroup.
func TestRemoveCgroupTreeRetriesWhileBusy(t *testing.T) {
	node := filepath.Join(t.TempDir(), "node")
	slice := filepath.Join(node, "system.slice")
	busy := filepath.Join(slice, "cgroup.procs")
	if err := os.MkdirAll(slice, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(busy, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	time.AfterFunc(1500*time.Millisecond, func() {
		if err := errors.Join(os.Mkdir(filepath.Join(slice, "made-late"), 0o755), os.Remove(busy)); err != nil {
			t.Error(err)
		}
	})
	if err := removeCgroupTree(node); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(node); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("stat %s: got %v, want it removed", node, err)
	}
	if err := removeCgroupTree(node); err != nil {
		t.Errorf("removing a missing cgroup: got %v, want nil", err)
	}
}
