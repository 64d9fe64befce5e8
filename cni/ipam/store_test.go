package ipam

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
)

func newAttachment(id string) cni.Attachment {
	return cni.NewAttachment(cni.Request{
		Key: cni.Key{ContainerID: id, IfName: "eth0"}, Netns: "/run/netns/" + id,
		Pod: cni.Pod{Namespace: "ns", Name: id},
	}, 1420)
}

func openStore(t *testing.T, dir string, cidrs ...string) *Store {
	t.Helper()
	s, err := Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	if err := s.SetCIDRs(kithtest.Prefixes(cidrs...)); err != nil {
		t.Fatal(err)
	}
	return s
}

// reopenStore simulates a restart after SIGKILL: the new store has only what is in the file.
func reopenStore(t *testing.T, s *Store, dir string, cidrs ...string) *Store {
	t.Helper()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	return openStore(t, dir, cidrs...)
}

// memoryJournal is an in-memory journalWriter, for tests with many writes.
type memoryJournal struct{ data []byte }

func (m *memoryJournal) append(line []byte) error  { m.data = append(m.data, line...); return nil }
func (m *memoryJournal) rewrite(data []byte) error { m.data = bytes.Clone(data); return nil }
func (m *memoryJournal) close() error              { return nil }

func openMemoryStore(t *testing.T, m *memoryJournal, cidrs ...string) *Store {
	t.Helper()
	s, err := loadStore(m, m.data)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.SetCIDRs(kithtest.Prefixes(cidrs...)); err != nil {
		t.Fatal(err)
	}
	return s
}

func mustAllocate(t *testing.T, s *Store, id string) string {
	t.Helper()
	a, err := s.Allocate(newAttachment(id))
	if err != nil {
		t.Fatalf("allocate %s: %v", id, err)
	}
	return strings.Trim(fmt.Sprint(a.Addresses), "[]")
}

func mustRelease(t *testing.T, s *Store, id string) {
	t.Helper()
	if err := s.Release(newAttachment(id).Key); err != nil {
		t.Fatal(err)
	}
}

func TestAllocateUsesCIDRsInOrderUntilExhausted(t *testing.T) {
	tests := map[string]struct {
		cidrs   []string
		want    []string
		wantErr string
	}{
		"IPv4": {[]string{"10.1.0.0/29"}, []string{"10.1.0.2", "10.1.0.3", "10.1.0.4", "10.1.0.5", "10.1.0.6"},
			"IPv4 10.1.0.0/29 (5 of 5 in use): addresses exhausted"},
		"IPv6": {[]string{"fd00::/126"}, []string{"fd00::2", "fd00::3"}, "IPv6 fd00::/126 (2 of 2 in use): addresses exhausted"},
		"dual stack": {[]string{"fd00::/64", "10.1.0.0/30"}, []string{"10.1.0.2 fd00::2"},
			"IPv4 10.1.0.0/30 (1 of 1 in use)"},
		"second CIDR is used": {[]string{"10.1.0.0/30", "10.2.0.0/30", "fd00::/64"}, []string{"10.1.0.2 fd00::2", "10.2.0.2 fd00::3"},
			"IPv4 10.1.0.0/30 (1 of 1 in use), 10.2.0.0/30 (1 of 1 in use)"},
		"too small":             {[]string{"10.1.0.0/31"}, nil, "IPv4 10.1.0.0/31 (0 of 0 in use)"},
		"single":                {[]string{"10.1.0.9/32"}, nil, "exhausted"},
		"top of the IPv4 range": {[]string{"255.255.255.252/30"}, []string{"255.255.255.254"}, "exhausted"},
		"top of the IPv6 range": {[]string{"ffff:ffff:ffff:ffff:ffff:ffff:ffff:fffc/126"}, []string{"ffff:ffff:ffff:ffff:ffff:ffff:ffff:fffe", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff"}, "exhausted"},
		"no CIDRs":              {nil, nil, "the node has no pod CIDR yet"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s := openStore(t, t.TempDir(), tt.cidrs...)
			for i, want := range tt.want {
				if err := s.Available(); err != nil {
					t.Error(err)
				}
				if got := mustAllocate(t, s, fmt.Sprint("c", i)); got != want {
					t.Errorf("got %s, want %s", got, want)
				}
			}
			_, err := s.Allocate(newAttachment("one-more"))
			if err == nil || !strings.Contains(err.Error(), tt.wantErr) || !errors.Is(err, cni.ErrUnavailable) {
				t.Errorf("got error %v, want %q", err, tt.wantErr)
			}
			if err := s.Available(); err == nil {
				t.Error("Available returned nil, want an error")
			}
			if len(s.List()) != len(tt.want) {
				t.Error("a failed Allocate left a record")
			}
		})
	}
}

func TestLeastRecentlyFreedIPIsReusedFirst(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, dir, "10.1.0.0/29")
	for _, id := range []string{"a", "b", "c", "d"} {
		mustAllocate(t, s, id)
	}
	for _, id := range []string{"c", "a", "d"} {
		mustRelease(t, s, id)
		s = reopenStore(t, s, dir, "10.1.0.0/29")
	}
	for i, want := range []string{"10.1.0.6", "10.1.0.4", "10.1.0.2", "10.1.0.5"} {
		if got := mustAllocate(t, s, fmt.Sprint("n", i)); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
		s = reopenStore(t, s, dir, "10.1.0.0/29")
	}
}

func TestFreedQueueIsBoundedForHugeCIDR(t *testing.T) {
	st := newState()
	_, f, err := newFamilyPools(kithtest.Prefixes("fd00::/48"))
	if err != nil {
		t.Fatal(err)
	}
	for i := range 3 * maxFreedIPs {
		addr, ok := f.nextIP(st, nil)
		if !ok {
			t.Fatal("the pool is exhausted")
		}
		a := newAttachment(fmt.Sprint("c", i))
		a.Addresses = []netip.Addr{addr}
		st.apply(journalEntry{Op: opPutAttachment, Attachment: &a})
		st.apply(journalEntry{Op: opFreeAttachment, Key: &a.Key})
	}
	if n := len(st.freed.order); n > maxFreedIPs+1 || n != len(st.freed.members) {
		t.Errorf("got %d freed IPs in the queue, want at most %d", n, maxFreedIPs+1)
	}
}

func TestAllocateUsesOnlyCurrentCIDRs(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, dir, "10.1.0.0/30")
	mustAllocate(t, s, "a")
	if err := s.SetCIDRs(kithtest.Prefixes("10.1.0.0/30", "10.2.0.0/30", "fd00::/120")); err != nil {
		t.Fatal(err)
	}
	if got := mustAllocate(t, s, "b"); got != "10.2.0.2 fd00::2" {
		t.Error(got)
	}
	mustRelease(t, s, "a")
	// IPs that were freed from a CIDR that the node no longer has must not be reused.
	s = reopenStore(t, s, dir, "10.3.0.0/30")
	if got := mustAllocate(t, s, "c"); got != "10.3.0.2" {
		t.Error(got)
	}
	if _, err := s.Allocate(newAttachment("d")); err == nil {
		t.Error("Allocate returned an IP from a removed CIDR")
	}
	s = reopenStore(t, s, dir, "10.1.0.0/30")
	if got := mustAllocate(t, s, "d"); got != "10.1.0.2" {
		t.Error(got)
	}
}

func TestSetCIDRsRejectsInvalidOrOverlappingCIDRs(t *testing.T) {
	s := openStore(t, t.TempDir(), "10.1.0.0/30")
	for _, bad := range [][]netip.Prefix{
		kithtest.Prefixes("10.1.0.1/30"), kithtest.Prefixes("10.1.0.0/16", "10.1.5.0/24"), {netip.Prefix{}}, kithtest.Prefixes("::ffff:10.1.0.0/112"),
	} {
		if err := s.SetCIDRs(bad); err == nil {
			t.Errorf("SetCIDRs(%v) succeeded, want an error", bad)
		}
	}
	if got := mustAllocate(t, s, "a"); got != "10.1.0.2" {
		t.Errorf("got %s, want 10.1.0.2 from the last valid CIDR", got)
	}
}

func TestCommittedAttachmentSurvivesReopen(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, dir, "10.1.0.0/24", "fd00::/64")
	want := newAttachment("a")
	want.Addresses = []netip.Addr{netip.MustParseAddr("10.1.0.2"), netip.MustParseAddr("fd00::2")}
	mustAllocate(t, s, "b")
	mustRelease(t, s, "b")
	want.Addresses = []netip.Addr{netip.MustParseAddr("10.1.0.3"), netip.MustParseAddr("fd00::3")}
	mustAllocate(t, s, "a")
	if _, err := s.Allocate(newAttachment("a")); err == nil {
		t.Error("a second Allocate for the same key succeeded")
	}
	if err := s.Commit(newAttachment("b").Key); err == nil {
		t.Error("Commit of a released attachment succeeded")
	}
	if err := s.Commit(want.Key); err != nil {
		t.Fatal(err)
	}
	mustRelease(t, s, "b")
	want.Complete = true
	for range 2 {
		got, ok := s.Get(want.Key)
		if diff := cmp.Diff(want, got, cmpopts.EquateComparable(netip.Addr{})); diff != "" || !ok {
			t.Error(diff)
		}
		s = reopenStore(t, s, dir)
	}
	if got := s.Usage(); len(got) > 0 {
		t.Errorf("got usage %v without CIDRs, want none", got)
	}
}

func TestUsedAndFreeIPsAreCountedPerFamily(t *testing.T) {
	s := openMemoryStore(t, &memoryJournal{}, "10.1.0.0/29", "10.2.0.0/30", "fd00::/64")
	mustAllocate(t, s, "a")
	mustAllocate(t, s, "b")
	want := []cni.Usage{{Family: "IPv4", Used: 2, Free: 4}, {Family: "IPv6", Used: 2, Free: 1<<64 - 4}}
	if diff := cmp.Diff(want, s.Usage()); diff != "" {
		t.Errorf("(-want +got)\n%s", diff)
	}
}

func TestOpenFailsWhileStoreIsLocked(t *testing.T) {
	dir := t.TempDir()
	openStore(t, dir)
	if _, err := Open(dir); err == nil || !strings.Contains(err.Error(), "another agent") {
		t.Errorf("got %v, want an error about another agent", err)
	}
}

// TestStoreMatchesReferenceMapAfterRandomOperations compares the store with a plain map after random allocations,
// releases and restarts.
func TestStoreMatchesReferenceMapAfterRandomOperations(t *testing.T) {
	for seed := range testscale.Seeds(t, 50) {
		rng := rand.New(rand.NewPCG(seed, 0))
		disk := &memoryJournal{}
		cidrs := []string{"10.1.0.0/28", "10.2.0.0/29", "fd00::/64"}
		s := openMemoryStore(t, disk, cidrs...)
		live := map[string]string{}
		var lastFreed string
		for range 150 {
			id := fmt.Sprint("c", rng.IntN(24))
			switch _, ok := live[id]; {
			case rng.IntN(20) == 0:
				s = openMemoryStore(t, disk, cidrs...)
			case ok:
				mustRelease(t, s, id)
				lastFreed, _, _ = strings.Cut(live[id], " ")
				delete(live, id)
			case len(live) < 13+5:
				live[id] = mustAllocate(t, s, id)
				got, _, _ := strings.Cut(live[id], " ")
				if got == lastFreed && len(live) < 13+5 {
					t.Errorf("seed %d: %s was freed last and reused first", seed, got)
				}
			default:
				if err := s.Available(); !errors.Is(err, cni.ErrExhausted) {
					t.Errorf("seed %d: got %v, want ErrExhausted", seed, err)
				}
			}
		}
		expectStoreMatchesMap(t, s, live)
	}
}

func expectStoreMatchesMap(t *testing.T, s *Store, live map[string]string) {
	t.Helper()
	got := map[string]string{}
	owner := map[netip.Addr]string{}
	for _, a := range s.List() {
		got[a.ContainerID] = strings.Trim(fmt.Sprint(a.Addresses), "[]")
		for _, addr := range a.Addresses {
			if owner[addr] != "" {
				t.Errorf("%s has two owners", addr)
			}
			owner[addr] = a.ContainerID
		}
	}
	if diff := cmp.Diff(live, got); diff != "" {
		t.Error(diff)
	}
}

// failingJournal fails a write when shouldFail returns true. As on a real disk, a failed append may still have written
// some or all of its data.
type failingJournal struct {
	journalWriter
	shouldFail   func() bool
	failOnlySync bool
}

func (j *failingJournal) append(line []byte) error {
	if !j.shouldFail() {
		return j.journalWriter.append(line)
	}
	if j.failOnlySync {
		return errors.Join(errors.New("no sync"), j.journalWriter.append(line))
	}
	return errors.Join(errors.New("no space"), j.journalWriter.append(line[:len(line)/2]))
}

func (j *failingJournal) rewrite(data []byte) error {
	if j.shouldFail() {
		return errors.New("no space")
	}
	return j.journalWriter.rewrite(data)
}

func TestStoreStaysConsistentAfterWriteErrors(t *testing.T) {
	for seed := range testscale.Seeds(t, 50) {
		rng := rand.New(rand.NewPCG(seed, 1))
		disk := &memoryJournal{}
		s := openMemoryStore(t, disk, "10.1.0.0/26")
		s.journal = &failingJournal{journalWriter: disk, failOnlySync: seed%2 == 0, shouldFail: func() bool { return rng.IntN(3) == 0 }}
		live := map[string]string{}
		for i := range 60 {
			id := fmt.Sprint("c", i%20)
			if _, ok := live[id]; ok {
				if s.Release(newAttachment(id).Key) == nil {
					delete(live, id)
				}
				continue
			}
			if a, err := s.Allocate(newAttachment(id)); err == nil {
				live[id] = a.Addresses[0].String()
			}
		}
		expectStoreMatchesMap(t, s, live)
		s.journal.(*failingJournal).shouldFail = func() bool { return false }
		live["z"] = mustAllocate(t, s, "z")
		s = openMemoryStore(t, disk, "10.1.0.0/26")
		expectStoreMatchesMap(t, s, live)
	}
}

// TestStoreOpensOnFullDisk checks that a store opens with its attachments on a full disk, and allocates no IP until
// there is free space.
func TestStoreOpensOnFullDisk(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, dir, "10.1.0.0/26")
	held := mustAllocate(t, s, "a")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	file, err := openJournal(dir)
	if err != nil {
		t.Fatal(err)
	}
	data, err := file.read()
	if err != nil {
		t.Fatal(err)
	}
	full := true
	disk := &failingJournal{journalWriter: file, shouldFail: func() bool { return full }}
	if _, err := loadStore(disk, nil); err == nil {
		t.Error("a new store was created on a full disk")
	}
	if s, err = loadStore(disk, data); err != nil {
		t.Fatal(err)
	}
	if err := s.SetCIDRs(kithtest.Prefixes("10.1.0.0/26")); err != nil {
		t.Fatal(err)
	}
	if a, ok := s.Get(newAttachment("a").Key); !ok || a.Addresses[0].String() != held {
		t.Errorf("got IPs %v for attachment a, want %s", a.Addresses, held)
	}
	if a, err := s.Allocate(newAttachment("b")); err == nil {
		t.Errorf("Allocate returned %v without saving it", a.Addresses)
	}
	full = false
	if again := mustAllocate(t, s, "b"); again == held {
		t.Errorf("%s was allocated twice", held)
	}
	if s = reopenStore(t, s, dir, "10.1.0.0/26"); len(s.List()) != 2 {
		t.Errorf("got %v after reopening, want two attachments", s.List())
	}
}

func TestOpenDeletesTempFileOfInterruptedRewrite(t *testing.T) {
	dir := t.TempDir()
	leftover := filepath.Join(dir, "."+journalFileName+".tmp-1")
	if err := os.WriteFile(leftover, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	openStore(t, dir)
	if _, err := os.Stat(leftover); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v for the temporary file, want ErrNotExist", err)
	}
}

func TestCompactionBoundsJournalSize(t *testing.T) {
	disk := &memoryJournal{}
	s := openMemoryStore(t, disk, "10.1.0.0/28")
	for i := range 1200 {
		mustAllocate(t, s, fmt.Sprint(i))
		mustRelease(t, s, fmt.Sprint(i))
	}
	if len(disk.data) > 300<<10 {
		t.Errorf("got a journal of %d bytes, want at most 300 KiB", len(disk.data))
	}
	if got := mustAllocate(t, openMemoryStore(t, disk, "10.1.0.0/28"), "x"); got != "10.1.0.6" {
		t.Errorf("got %s after 1200 allocations from 13 IPs, want 10.1.0.6", got)
	}
}

func TestIPsOnSkipListAreNotAllocatedUntilRemoved(t *testing.T) {
	s := openStore(t, t.TempDir(), "10.1.0.0/29")
	mustAllocate(t, s, "freed")
	mustRelease(t, s, "freed")
	skip := kithtest.Addrs("10.1.0.2", "10.1.0.3", "10.1.0.5")
	s.SetExcludedIPsFunc(func(cni.Pod) []netip.Addr { return skip })
	expect := func(addresses ...string) {
		t.Helper()
		for _, want := range addresses {
			if got := mustAllocate(t, s, want); !strings.Contains(got, want) {
				t.Errorf("got %s, want %s", got, want)
			}
		}
		if err := s.Available(); !errors.Is(err, cni.ErrExhausted) {
			t.Errorf("after allocating %s: got %v, want ErrExhausted", addresses, err)
		}
	}
	expect("10.1.0.4", "10.1.0.6")
	skip = nil
	expect("10.1.0.3", "10.1.0.5", "10.1.0.2")
}
