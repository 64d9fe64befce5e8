package disk

import (
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/kithnet/kith/internal/atomicfile"
)

// File is the path of a file in the state directory. The file has mode 0600, and writes are atomic even across a crash.
type File string

// File returns the file with the given name in the state directory.
func (d Dir) File(name string) File { return File(filepath.Join(string(d), name)) }

// RemoveTempFiles removes the files left by a crash, which may contain keys. It must not run during a write.
func (d Dir) RemoveTempFiles() error { return atomicfile.RemoveTempFiles(string(d)) }

func (f File) String() string { return string(f) }

// Read returns the file's contents, and resets its mode to 0600 in case other users could read it.
func (f File) Read() ([]byte, error) {
	data, err := os.ReadFile(string(f))
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(string(f), 0o600); err != nil {
		return nil, fmt.Errorf("restrict file permissions: %w", err)
	}
	return data, nil
}

// ModTime returns the file's modification time.
func (f File) ModTime() (time.Time, error) {
	info, err := os.Stat(string(f))
	if err != nil {
		return time.Time{}, err
	}
	return info.ModTime(), nil
}

// Write atomically replaces the file's contents, creating the directory if needed. A repeated failure always has the
// same error text. [File.ModTime] then returns written, or the time of the write if written is zero.
func (f File) Write(data []byte, written time.Time) error {
	if err := os.MkdirAll(filepath.Dir(string(f)), 0o700); err != nil {
		return err
	}
	return atomicfile.WriteWithModTime(string(f), data, 0o600, written)
}
