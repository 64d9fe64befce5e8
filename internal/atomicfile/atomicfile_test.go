package atomicfile

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
)

// expectEntries checks that dir contains exactly the given names, which must be sorted.
func expectEntries(t *testing.T, dir string, want ...string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	var got []string
	for _, e := range entries {
		got = append(got, e.Name())
	}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got directory entries %q and error %v, want %q", got, err, want)
	}
}

func TestWriteReplacesContentAndPermissionsDespiteUmask(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	defer syscall.Umask(syscall.Umask(0o077))
	for _, perm := range []fs.FileMode{0o755, 0o600, 0o644} {
		if err := Write(path, []byte(perm.String()), perm); err != nil {
			t.Fatal(err)
		}
		data, errRead := os.ReadFile(path)
		info, errStat := os.Stat(path)
		if err := errors.Join(errRead, errStat); err != nil {
			t.Fatal(err)
		}
		if string(data) != perm.String() || info.Mode() != perm {
			t.Errorf("got content %q and mode %v, want %v for both", data, info.Mode(), perm)
		}
	}
	expectEntries(t, filepath.Dir(path), "file")
}

func TestReaderSeesOnlyCompleteFilesDuringConcurrentWrites(t *testing.T) {
	const size = 64 << 10
	path := filepath.Join(t.TempDir(), "file")
	var writers sync.WaitGroup
	for fill := range byte(4) {
		writers.Go(func() {
			for range 5 {
				if err := Write(path, bytes.Repeat([]byte{fill}, size), 0o600); err != nil {
					t.Error(err)
				}
				data, err := os.ReadFile(path)
				if err != nil || len(data) != size || bytes.Count(data, data[:1]) != size {
					t.Errorf("got %d bytes and error %v, want %d equal bytes", len(data), err, size)
				}
			}
		})
	}
	writers.Wait()
	expectEntries(t, filepath.Dir(path), "file")
}

func TestFailedWriteReportsTargetPathAndLeavesNoTempFile(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "directory"), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, wantErr := range map[string]error{"missing/file": fs.ErrNotExist, "directory": fs.ErrExist} {
		path := filepath.Join(dir, name)
		err := Write(path, nil, 0o600)
		if !errors.Is(err, wantErr) || !strings.Contains(err.Error(), " "+path+": ") || strings.Contains(err.Error(), tempMarker) {
			t.Errorf("got error %v, want %v for only %s", err, wantErr, path)
		}
	}
	expectEntries(t, dir, "directory")
}

func TestSweepDeletesOnlyTempFiles(t *testing.T) {
	dir := t.TempDir()
	err := os.Mkdir(filepath.Join(dir, "dir.tmp-1"), 0o700)
	// Include a name without a leading dot, as releases up to c242c0ec gave their temporary files.
	for _, name := range []string{"keys", ".keys.tmp-2", "keys.tmp-3"} {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
	}
	if err := errors.Join(err, RemoveTempFiles(dir)); err != nil {
		t.Fatal(err)
	}
	expectEntries(t, dir, "dir.tmp-1", "keys")
}
