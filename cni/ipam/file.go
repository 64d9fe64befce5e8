package ipam

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/atomicfile"
)

const (
	journalFileName = "addresses"
	lockFileName    = "lock"
	// maxJournalBytes limits the size of a journal that is read. A valid journal stays far below it, even on a full
	// node just before compaction.
	maxJournalBytes = 64 << 20
)

// journalFile is the journal on disk. A file lock keeps other processes from opening it.
type journalFile struct {
	path   string
	handle *os.File
	lock   *os.File
}

func openJournal(dir string) (*journalFile, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create directory: %w", err)
	}
	lock, err := os.OpenFile(filepath.Join(dir, lockFileName), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open lock: %w", err)
	}
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return nil, errors.Join(fmt.Errorf("lock %s (is another agent running?): %w", lock.Name(), err), lock.Close())
	}
	_ = atomicfile.RemoveTempFiles(dir) // ignore errors: temporary files left by a crash only waste space
	return &journalFile{path: filepath.Join(dir, journalFileName), lock: lock}, nil
}

// errUnreadable is wrapped by the error for a journal that can be opened but not read, as on a bad sector.
var errUnreadable = errors.New("unreadable")

// read returns the journal's content, which is nil only if the journal does not exist.
func (f *journalFile) read() ([]byte, error) {
	file, err := os.Open(f.path)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read: %w", err)
	}
	defer func() { _ = file.Close() }()
	data, err := io.ReadAll(io.LimitReader(file, maxJournalBytes+1))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errUnreadable, err)
	}
	if len(data) > maxJournalBytes {
		return nil, fmt.Errorf("%w: longer than %d bytes", errUnreadable, maxJournalBytes)
	}
	return data, nil
}

func (f *journalFile) append(line []byte) error {
	if _, err := f.handle.Write(line); err != nil {
		return err
	}
	return unix.Fdatasync(int(f.handle.Fd()))
}

// rewrite atomically replaces the journal with data, and opens the new file for appending. After an error, f.handle may
// still refer to the old file, so the caller must not append until a later rewrite has succeeded.
func (f *journalFile) rewrite(data []byte) error {
	if err := atomicfile.Write(f.path, data, 0o600); err != nil {
		return err
	}
	next, err := os.OpenFile(f.path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	if f.handle != nil {
		_ = f.handle.Close()
	}
	f.handle = next
	return nil
}

func (f *journalFile) close() error {
	err := f.lock.Close()
	if f.handle != nil {
		err = errors.Join(err, f.handle.Close())
	}
	return err
}
