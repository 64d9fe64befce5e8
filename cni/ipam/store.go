// Package ipam allocates pod IPs from the node's pod CIDRs, and stores the attachments that use them.
//
// Store implements cni.IPAM and cni.Records. Each attachment gets one IP of each family that the node has a CIDR
// for.
//
// Invariants:
//   - A change is on disk when its method returns, and a crash never leaves it partly applied. The exceptions are
//     Release and SetPodMAC, which succeed even if the disk cannot be written. No IP is then allocated until those
//     changes are saved.
//   - An IP belongs to at most one attachment. The first IP of a CIDR (network), the second (the node's own IP in the
//     WireGuard mesh) and the last IPv4 address (broadcast) are never allocated.
//   - Never-used IPs are allocated first, and then the least recently freed IP, even across restarts. To bound memory,
//     freed IPs are reused earlier once there are more than maxFreedIPs.
//   - An IP that a silent node may attribute to an earlier pod is allocated last, even across restarts (see holds.go).
//   - Memory use depends on the number of IPs in use, not on the size of the CIDRs.
//   - Only one process at a time can open a store.
//
// On disk, a store is one journal of checksummed lines (see journal.go). Out of scope: the kernel, and whether an
// attachment's pod still exists.
package ipam

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/kithnet/kith/cni"
)

// errNoCIDRs is returned by Allocate and Available while the node has no pod CIDR. It is transient.
var errNoCIDRs = fmt.Errorf("the node has no pod CIDR yet: %w", cni.ErrUnavailable)

// Store holds the attachments of a node and the addresses they use. It is safe for concurrent use.
type Store struct {
	mu      sync.Mutex
	journal journalWriter
	state   *allocationState
	v4      familyPool
	v6      familyPool
	// needsRewrite means that the journal may not match state, and must be rewritten before the next append.
	needsRewrite         bool
	linesSinceCompaction int
	skippedIPs           func(cni.Pod) []netip.Addr
	unsyncedNodes        func() []string
	reusedIPs            map[netip.Addr]bool // whether each IP had been used before this process last allocated it
	// writeErr is the error of the last failed write. A successful rewrite clears it.
	writeErr       error
	tombstones     Tombstones
	tombstonedKeys []cni.Key // released attachments that are recorded in tombstones, but not yet in the journal
}

// journalWriter writes the journal. A write that has returned without an error survives a crash.
type journalWriter interface {
	append(line []byte) error
	rewrite(data []byte) error
	close() error
}

// Open opens or creates the store in dir. The store has no CIDRs until SetCIDRs is called. If any line but the last is
// corrupt, Open fails with the file name and line number.
func Open(dir string) (*Store, error) { return open(dir, (*journalFile).read) }

func open(dir string, read func(*journalFile) ([]byte, error)) (s *Store, err error) {
	f, err := openJournal(dir)
	if err != nil {
		return nil, fmt.Errorf("open address store: %w", err)
	}
	data, err := read(f)
	if err == nil {
		s, err = loadStore(f, data)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open address store %s: %w", f.path, err), f.close())
	}
	return s, nil
}

// loadStore returns the store for a journal whose current content is data, which is nil if the journal does not exist.
func loadStore(journal journalWriter, data []byte) (*Store, error) {
	st, err := parseJournal(data)
	if err != nil {
		return nil, err
	}
	s := &Store{journal: journal, state: st, v4: familyPool{name: "IPv4"}, v6: familyPool{name: "IPv6"}, reusedIPs: map[netip.Addr]bool{}}
	// Rewrite the journal to drop a torn last line before anything is appended. If the journal already exists, ignore a
	// failure, because a full disk must not stop the agent from starting. The state is already loaded, and the next
	// change retries the rewrite.
	if err := s.rewriteJournal(); err != nil && data == nil {
		return nil, err
	}
	return s, nil
}

// Close closes the journal and releases its lock.
func (s *Store) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.journal.close()
}

// SetCIDRs sets the pod CIDRs. Within a family, they are used in the given order. Existing attachments keep their IPs
// even if those are outside the new CIDRs.
func (s *Store) SetCIDRs(cidrs []netip.Prefix) error {
	v4, v6, err := newFamilyPools(cidrs)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.v4, s.v6 = v4, v6
	return nil
}

// SetExcludedIPsFunc sets a function that returns IPs that must not be allocated to a pod even though they are free in
// the store, such as the IPs of pods that another CNI plugin started. The function must not call the store.
func (s *Store) SetExcludedIPsFunc(addresses func(cni.Pod) []netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.skippedIPs = addresses
}

// Allocate assigns one IP of each family to the attachment and records it.
func (s *Store) Allocate(a cni.Attachment) (cni.Attachment, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.updateHolds(); err != nil {
		return cni.Attachment{}, err
	}
	addrs, err := s.chooseIPs(a.Pod)
	if err != nil {
		return cni.Attachment{}, err
	}
	for _, addr := range addrs {
		s.reusedIPs[addr] = s.state.wasAllocated(addr)
	}
	a.Addresses = addrs
	if err := s.appendEntry(journalEntry{Op: opPutAttachment, Attachment: &a, Time: s.entryTime()}); err != nil {
		return cni.Attachment{}, err
	}
	a.Addresses = slices.Clone(addrs)
	return a, nil
}

// Reused returns those of the newly allocated IPs that an earlier attachment had, even before a restart.
func (s *Store) Reused(addresses []netip.Addr) []netip.Addr {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(addresses), func(addr netip.Addr) bool { return !s.reusedIPs[addr] })
}

func (s *Store) chooseIPs(pod cni.Pod) ([]netip.Addr, error) {
	var addrs, skip []netip.Addr
	if s.skippedIPs != nil {
		skip = s.skippedIPs(pod)
	}
	for _, f := range []*familyPool{&s.v4, &s.v6} {
		if len(f.ranges) == 0 {
			continue
		}
		addr, ok := f.nextIPWithHolds(s.state, skip)
		if !ok {
			return nil, fmt.Errorf("%s: %w", f.describeUsage(s.state), cni.ErrExhausted)
		}
		addrs = append(addrs, addr)
	}
	if len(addrs) == 0 {
		return nil, errNoCIDRs
	}
	return addrs, nil
}

// Available returns the reason why no IP is available now, or nil.
func (s *Store) Available() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, err := s.chooseIPs(cni.Pod{})
	return err
}

// Commit marks an attachment complete.
func (s *Store) Commit(k cni.Key) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.appendEntry(journalEntry{Op: opCommit, Key: &k})
}

// Release deletes an attachment and frees its IPs. It succeeds even if the disk is full, because that is when the
// kubelet evicts pods to free space.
func (s *Store) Release(k cni.Key) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.state.records[k]; !ok {
		return nil
	}
	if err := s.appendEntry(journalEntry{Op: opFreeAttachment, Key: &k, Time: s.entryTime()}); err != nil {
		s.releaseInMemory(k)
	}
	return nil
}

// Get returns the attachment with key k, and whether it exists.
func (s *Store) Get(k cni.Key) (cni.Attachment, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a, ok := s.state.records[k]
	a.Addresses = slices.Clone(a.Addresses)
	return a, ok
}

// List returns all attachments, ordered by key.
func (s *Store) List() []cni.Attachment {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state.list()
}

// Usage returns the used and free IPs of each family for which the node has a CIDR.
func (s *Store) Usage() []cni.Usage {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []cni.Usage
	for _, f := range []*familyPool{&s.v4, &s.v6} {
		if len(f.ranges) == 0 {
			continue
		}
		u := cni.Usage{Family: f.name}
		for _, r := range f.ranges {
			used := float64(r.countUsed(s.state))
			u.Used, u.Free = u.Used+used, u.Free+r.size()-used
		}
		all = append(all, u)
	}
	return all
}

// appendEntry validates e, writes it to the journal and then applies it in memory. It compacts a journal that has grown
// long.
func (s *Store) appendEntry(e journalEntry) error {
	if err := s.state.validate(e); err != nil {
		return err
	}
	if s.needsRewrite {
		if err := s.rewriteJournal(); err != nil {
			return err
		}
	}
	line, err := encodeLine(e)
	if err != nil {
		return err
	}
	if err := s.journal.append(line); err != nil {
		s.needsRewrite, s.writeErr = true, fmt.Errorf("write address store: %w", err)
		return s.writeErr
	}
	s.state.apply(e)
	s.linesSinceCompaction++
	if s.linesSinceCompaction > 1024+2*len(s.state.records) {
		// The entry is already durable, so ignore a failed compaction. The next change retries it.
		s.needsRewrite = true
		_ = s.rewriteJournal()
	}
	return nil
}

func (s *Store) rewriteJournal() error {
	data, err := s.state.encode()
	if err != nil {
		return err
	}
	if err = s.journal.rewrite(data); err == nil {
		err = s.removeTombstones()
	}
	if err != nil {
		s.needsRewrite, s.writeErr = true, fmt.Errorf("rewrite address store: %w", err)
		return s.writeErr
	}
	s.needsRewrite = false
	s.writeErr = nil
	s.linesSinceCompaction = 0
	return nil
}

func compareKeys(a, b cni.Key) int {
	return cmp.Or(cmp.Compare(a.ContainerID, b.ContainerID), cmp.Compare(a.IfName, b.IfName))
}
