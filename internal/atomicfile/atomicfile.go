// Package atomicfile replaces files atomically and durably. A concurrent reader sees either the complete old content or
// the complete new content, and the same is true after a crash.
package atomicfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// tempMarker is part of the name of every temporary file. It must not change: after an upgrade or a rollback,
// RemoveTempFiles has to recognize the files that the other release left behind.
const tempMarker = ".tmp-"

// Write replaces the file at path with one that has the given content and permissions, regardless of the umask. The
// directory must exist. When Write returns nil, the file and its directory entry are on disk.
//
// The temporary file is hidden and its name ends in a random number, so programs that select files by extension ignore
// it, and concurrent writers do not collide. It is deleted on failure, but not after a crash (see RemoveTempFiles).
//
// Errors name path instead of the temporary file, so that a repeated failure always has the same text. If only the
// final sync of the directory fails, the file has already been replaced.
func Write(path string, data []byte, perm fs.FileMode) error {
	return WriteWithModTime(path, data, perm, time.Time{})
}

// WriteWithModTime is like Write, but the new file has the given modification time from the start, unless that time is
// zero.
func WriteWithModTime(path string, data []byte, perm fs.FileMode, modified time.Time) error {
	dir := filepath.Dir(path)
	tmp, err := os.CreateTemp(dir, "."+filepath.Base(path)+tempMarker)
	if err != nil {
		return withPath(err, path)
	}
	_, err = tmp.Write(data)
	if err == nil && !modified.IsZero() {
		err = os.Chtimes(tmp.Name(), time.Time{}, modified)
	}
	if err = errors.Join(err, tmp.Chmod(perm), tmp.Sync(), tmp.Close()); err == nil {
		err = os.Rename(tmp.Name(), path)
	}
	if err != nil {
		_ = os.Remove(tmp.Name())
		return withPath(err, path)
	}
	return syncDir(dir)
}

// RemoveTempFiles deletes the temporary files that a crash during Write left in dir. The caller must own the directory,
// and no Write to it may be in progress.
func RemoveTempFiles(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if e.Type().IsRegular() && strings.Contains(e.Name(), tempMarker) {
			err = errors.Join(err, os.Remove(filepath.Join(dir, e.Name())))
		}
	}
	return err
}

// syncDir makes a rename in dir durable. It succeeds on a file system that cannot sync directories, for which fsync(2)
// returns EINVAL.
func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	if err = d.Sync(); errors.Is(err, syscall.EINVAL) {
		err = nil
	}
	return errors.Join(err, d.Close())
}

// withPath returns the first file system error in err, with its file name replaced by path.
func withPath(err error, path string) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		return &fs.PathError{Op: e.Op, Path: path, Err: e.Err}
	}
	if e, ok := errors.AsType[*os.LinkError](err); ok {
		return &fs.PathError{Op: e.Op, Path: path, Err: e.Err}
	}
	return err
}
