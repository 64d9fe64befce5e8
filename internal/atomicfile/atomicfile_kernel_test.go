//go:build kernel

package atomicfile

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestWriteOnFullDiskKeepsOldFileAndRemovesTempFile(t *testing.T) {
	const diskSize = 1 << 20
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=1m"); err != nil {
		t.Fatalf("mount a tmpfs, which needs root: %v", err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) })
	path := filepath.Join(dir, "file")
	if err := Write(path, []byte("old"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := Write(path, make([]byte, diskSize), 0o600); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("got error %v, want ENOSPC", err)
	}
	if data, err := os.ReadFile(path); string(data) != "old" {
		t.Errorf("got %d bytes and error %v, want the old content", len(data), err)
	}
	if err := Write(path, make([]byte, diskSize/2), 0o600); err != nil {
		t.Errorf("a write that fits: got %v, want success", err)
	}
	expectEntries(t, dir, "file")
}

// TestSyncDirAcceptsFileSystemWithoutFsync uses procfs, whose directories do not support fsync.
func TestSyncDirAcceptsFileSystemWithoutFsync(t *testing.T) {
	if err := syncDir("/proc"); err != nil {
		t.Errorf("got %v, want success", err)
	}
}
