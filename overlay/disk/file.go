package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// File is the path of a file in the state directory. The file has mode 0600, and writes are atomic even across a crash.
type File string

// File returns the file with the given name in the state directory.
func (f Folder) File(name string) File { return File(filepath.Join(string(f), name)) }

const tempSuffix = ".tmp-"

// Sweep removes temporary files left by a crash, because they may contain keys. It must not run concurrently with a
// write.
func (f Folder) Sweep() error {
	entries, err := os.ReadDir(string(f))
	for _, e := range entries {
		if e.Type().IsRegular() && strings.Contains(e.Name(), tempSuffix) {
			err = errors.Join(err, os.Remove(filepath.Join(string(f), e.Name())))
		}
	}
	return err
}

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

// Written returns the file's modification time.
func (f File) Written() (time.Time, error) {
	info, err := os.Stat(string(f))
	if err != nil {
		return time.Time{}, err
	}
	return info.ModTime(), nil
}

// Write atomically replaces the file's contents, creating the directory if needed.
func (f File) Write(data []byte) error {
	dir := filepath.Dir(string(f))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := f.writeAndRename(dir, data); err != nil {
		return err
	}
	dirFile, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(dirFile.Sync(), dirFile.Close())
}

// writeAndRename writes data to a temporary file in dir and renames it to f. Errors name f rather than the random
// temporary path, so that a repeated failure always has the same text.
func (f File) writeAndRename(dir string, data []byte) error {
	tmp, err := os.CreateTemp(dir, filepath.Base(string(f))+tempSuffix)
	if err != nil {
		return f.withFinalPath(err)
	}
	defer os.Remove(tmp.Name())
	_, err = tmp.Write(data)
	if err = errors.Join(err, tmp.Sync(), tmp.Close()); err != nil {
		return f.withFinalPath(err)
	}
	return f.withFinalPath(os.Rename(tmp.Name(), string(f)))
}

func (f File) withFinalPath(err error) error {
	var path *fs.PathError
	var link *os.LinkError
	switch {
	case errors.As(err, &path):
		return &fs.PathError{Op: path.Op, Path: string(f), Err: path.Err}
	case errors.As(err, &link):
		return &fs.PathError{Op: link.Op, Path: string(f), Err: link.Err}
	}
	return err
}
