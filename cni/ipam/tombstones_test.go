package ipam

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
)

type tombstoneSet map[cni.Key]bool

func (s tombstoneSet) Put(k cni.Key) error      { s[k] = true; return nil }
func (s tombstoneSet) Remove(k cni.Key) error   { delete(s, k); return nil }
func (s tombstoneSet) List() ([]cni.Key, error) { return slices.Collect(maps.Keys(s)), nil }

// openStoreOnDisk opens a store from the current contents of the fake disk d, as an agent does after a restart.
func openStoreOnDisk(t *testing.T, d *failingJournal, tombstones Tombstones) *Store {
	t.Helper()
	s, err := loadStore(d, d.journalWriter.(*memoryJournal).data)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.SetCIDRs(kithtest.Prefixes("10.1.0.0/29")); err != nil {
		t.Fatal(err)
	}
	if err := s.UseTombstones(tombstones); err != nil {
		t.Fatal(err)
	}
	return s
}

// TestFullDiskAndRestartsNeitherLoseNorDuplicateAnIP compares the store with a plain map after random operations. It
// uses more containers than IPs, and reuses container IDs, so that a lost release or a stale tombstone causes a
// difference.
func TestFullDiskAndRestartsNeitherLoseNorDuplicateAnIP(t *testing.T) {
	for seed := range testscale.Seeds(t, 100) {
		rng, full, tombstones := rand.New(rand.NewPCG(seed, 2)), false, tombstoneSet{}
		disk := &failingJournal{journalWriter: &memoryJournal{}, shouldFail: func() bool { return full }}
		s, live := openStoreOnDisk(t, disk, tombstones), map[string]string{}
		for range 100 {
			id := fmt.Sprint("c", rng.IntN(8))
			switch step := rng.IntN(6); {
			case step == 0:
				full = !full
			case step == 1:
				s = openStoreOnDisk(t, disk, tombstones)
			case live[id] != "":
				mustRelease(t, s, id)
				delete(live, id)
			case !full && len(live) < 5:
				live[id] = mustAllocate(t, s, id)
			default:
				if a, err := s.Allocate(newAttachment(id)); err == nil {
					t.Fatalf("seed %d: got %v with a full disk or CIDR, want an error", seed, a.Addresses)
				}
			}
			expectStoreMatchesMap(t, s, live)
		}
	}
}

func TestWriteErrorLastsUntilAFlushSucceeds(t *testing.T) {
	full, tombstones := false, tombstoneSet{}
	disk := &failingJournal{journalWriter: &memoryJournal{}, shouldFail: func() bool { return full }}
	s := openStoreOnDisk(t, disk, tombstones)
	mustAllocate(t, s, "a")
	mustAllocate(t, s, "b")
	full = true
	mustRelease(t, s, "a")
	mac := cni.MAC{2, 0, 0, 0, 0, 9}
	if err := s.SetPodMAC(newAttachment("b").Key, mac); err != nil || s.Flush() == nil || s.WriteError() == nil {
		t.Fatalf("on a full disk: got %v from SetPodMAC and write error %v, want only a write error", err, s.WriteError())
	}
	full = false
	if err := s.Flush(); err != nil || s.WriteError() != nil || len(tombstones) > 0 {
		t.Fatalf("with free space: got %v, write error %v and tombstones %v, want none", err, s.WriteError(), tombstones)
	}
	if got := openStoreOnDisk(t, disk, tombstoneSet{}).List(); len(got) != 1 || got[0].PodMAC != mac {
		t.Errorf("got %v in the journal, want only b with MAC address %s", got, mac)
	}
}
