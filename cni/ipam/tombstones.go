package ipam

import (
	"errors"
	"fmt"
	"time"

	"github.com/kithnet/kith/cni"
)

// Tombstones stores the keys of attachments that were released while the journal could not be written, so that the
// releases survive an agent restart. It should be on a different file system than the journal. It need not survive a
// reboot, because a reboot deletes every sandbox, and cni.Reconcile then releases the attachments again.
type Tombstones interface {
	Put(cni.Key) error
	List() ([]cni.Key, error)
	Remove(cni.Key) error
}

// UseTombstones applies the releases in t, which an earlier process could not write to the journal, and makes the store
// record future unsaved releases in t. It must be called before any other method. The store remains usable after an
// error.
func (s *Store) UseTombstones(t Tombstones) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tombstones = t
	keys, err := t.List()
	for _, k := range keys {
		if _, ok := s.state.records[k]; ok {
			s.state.apply(journalEntry{Op: opFreeAttachment, Key: &k, Time: time.Now()})
		}
	}
	if s.tombstonedKeys = keys; len(keys) > 0 {
		s.needsRewrite = true
		_ = s.rewriteJournal() // a failure is reported later, by WriteError
	}
	return err
}

// releaseInMemory frees an attachment whose release could not be written to the journal. The journal can never show one
// IP with two pods as a result, because it is rewritten before the next allocation is recorded.
func (s *Store) releaseInMemory(k cni.Key) {
	s.state.apply(journalEntry{Op: opFreeAttachment, Key: &k, Time: time.Now()})
	// If the tombstone cannot be written either, a restarted agent keeps the record until the sandbox is deleted.
	if s.tombstones != nil && s.tombstones.Put(k) == nil {
		s.tombstonedKeys = append(s.tombstonedKeys, k)
	}
}

// removeTombstones deletes all tombstones, once the journal includes their releases. It must succeed before anything is
// allocated. Otherwise, after a restart, a stale tombstone could release a new attachment with the same key.
func (s *Store) removeTombstones() error {
	var errs []error
	for _, k := range s.tombstonedKeys {
		errs = append(errs, s.tombstones.Remove(k))
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	s.tombstonedKeys = nil
	return nil
}

// SetPodMAC records that the pod's interface has another MAC address. The change takes effect even if it cannot be
// written yet.
func (s *Store) SetPodMAC(k cni.Key, mac cni.MAC) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	a, ok := s.state.records[k]
	if !ok {
		return fmt.Errorf("set MAC address of %s: no such attachment", k)
	}
	a.PodMAC = mac
	s.state.records[k] = a
	// Rewrite the whole journal, because version 1 of the format has no entry that updates an attachment.
	_ = s.rewriteJournal() // a failure is reported later, by WriteError
	return nil
}

// WriteError returns why the journal could not be written, or nil if it is up to date. Allocate fails while the cause
// persists.
func (s *Store) WriteError() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.writeErr
}

// Flush writes the journal if an earlier write failed.
func (s *Store) Flush() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.needsRewrite {
		return nil
	}
	return s.rewriteJournal()
}
