package ipam

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/atomicfile"
)

// OpenAndRecover is like Open, but replaces a damaged journal instead of failing. A journal of a newer format is still
// an error.
//
// findLost receives the journal's attachments, or none if the journal is corrupt. It returns the attachments of running
// pods that are missing or incomplete there. It is called for a valid journal too, because a journal that has lost its
// last lines is still valid. The returned attachments replace any record with the same key or IP.
//
// A journal that was corrupt or had lost an attachment is kept, with the suffix ".damaged".
func OpenAndRecover(dir string, findLost func(recorded []cni.Attachment) ([]cni.Attachment, error)) (*Store, error) {
	return open(dir, func(f *journalFile) ([]byte, error) { return f.readAndRecover(findLost) })
}

// MarkFreed records IPs that the store has never allocated as freed, so that it allocates all unused IPs before them.
func (s *Store) MarkFreed(addresses []netip.Addr) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	unknown := slices.DeleteFunc(slices.Clone(addresses), s.state.wasAllocated)
	if len(unknown) == 0 {
		return nil
	}
	return s.appendEntry(journalEntry{Op: opQueueFreed, Addresses: unknown, Time: time.Now()})
}

// readAndRecover returns the content that the journal should have.
func (f *journalFile) readAndRecover(findLost func([]cni.Attachment) ([]cni.Attachment, error)) ([]byte, error) {
	data, readErr := f.read()
	if readErr != nil && !errors.Is(readErr, errUnreadable) {
		return nil, readErr
	}
	st, err := parseJournal(data)
	if errors.Is(err, errNewerFormat) {
		return nil, err
	}
	// An empty file is corrupt, because a journal is created together with its header.
	corrupt := readErr != nil || err != nil || data != nil && len(data) == 0
	if corrupt {
		st = newState()
	}
	lost, err := findLost(st.list())
	if err != nil || !corrupt && len(lost) == 0 {
		return data, err
	}
	for _, a := range lost {
		if err := st.replaceConflicting(a); err != nil {
			return nil, fmt.Errorf("recover: %w", err)
		}
	}
	if data == nil && !corrupt {
		f.markMissing()
	} else if err := atomicfile.MarkDamaged(f.path); err != nil {
		return nil, fmt.Errorf("keep the damaged journal: %w", err)
	}
	return st.encode()
}

// markMissing creates an empty ".damaged" file as evidence that the journal was missing. If that file exists, only its
// time is updated, because it may be the journal that an interrupted recovery set aside. Errors are ignored, because
// they must not stop the recovery.
func (f *journalFile) markMissing() {
	if kept := f.path + atomicfile.DamagedSuffix; errors.Is(os.Chtimes(kept, time.Time{}, time.Now()), os.ErrNotExist) {
		_ = os.WriteFile(kept, nil, 0o600)
	}
}

// replaceConflicting records an attachment, and frees the attachments that have its interface or one of its IPs.
func (st *allocationState) replaceConflicting(a cni.Attachment) error {
	for _, k := range slices.SortedFunc(maps.Keys(st.records), compareKeys) {
		conflicts := st.keyByInterface[a.HostInterface] == k
		for _, addr := range a.Addresses {
			conflicts = conflicts || st.keyByIP[addr] == k
		}
		if conflicts {
			st.apply(journalEntry{Op: opFreeAttachment, Key: &k})
		}
	}
	if err := st.validatePut(&a); err != nil {
		return err
	}
	st.put(a)
	return nil
}
