package identity

import (
	"encoding/binary"
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/internal/kithtest/testscale"
)

// collidingKey returns a key whose first eight candidate numbers come from a set of six, including the reserved 0 and
// 0xffffffff, so that collisions are frequent.
func collidingKey(r *rand.Rand) Key {
	var k Key
	for i := range 8 {
		words := [...]uint32{0, 0xffffffff, 1, 2, 3, 4}
		binary.BigEndian.PutUint32(k[4*i:], words[r.IntN(len(words))])
	}
	return k
}

func TestIdentityNumbersAreIndependentOfInsertionOrder(t *testing.T) {
	for seed := range testscale.Seeds(t, 100) {
		r := rand.New(rand.NewPCG(seed, 0))
		keys := map[Key]struct{}{}
		for range 12 {
			keys[collidingKey(r)] = struct{}{}
		}
		want := NewNumberAllocator()
		for k := range keys {
			want.Add(k)
		}
		got := NewNumberAllocator()
		for range 60 {
			k := collidingKey(r)
			keep, toggled := r.IntN(2) == 0, k
			if keep {
				got.Add(toggled)
			} else {
				got.Remove(toggled)
			}
		}
		for k := range maps.Clone(got.numberByKey) {
			if _, ok := keys[k]; !ok {
				got.Remove(k)
			}
		}
		for k := range keys {
			got.Add(k)
		}
		if d := cmp.Diff(want.numberByKey, got.numberByKey); d != "" {
			t.Fatalf("seed %d: (-added once +after others)\n%s", seed, d)
		}
		expectUniqueNumbers(t, got)
		for k := range keys {
			got.Remove(k)
		}
		if len(got.numberByKey)+len(got.ownerByNumber)+len(got.displacedByNumber) > 0 {
			t.Fatalf("seed %d: state is left after all keys were removed: %+v", seed, got)
		}
	}
}

func expectUniqueNumbers(t *testing.T, n *NumberAllocator) {
	t.Helper()
	seen := map[uint32]Key{}
	for k, num := range n.numberByKey {
		if num == 0 || num == 0xffffffff {
			t.Fatalf("key %s has number %#x", k, num)
		}
		if o, dup := seen[num]; dup {
			t.Fatalf("keys %s and %s share number %#x", k, o, num)
		}
		seen[num] = k
	}
}

func TestAddAndRemoveReportRenumberedKeys(t *testing.T) {
	r := rand.New(rand.NewPCG(testscale.Seed(t, 7), 0))
	n := NewNumberAllocator()
	reported := map[Key]uint32{}
	for range 400 {
		k := collidingKey(r)
		var moved []Key
		if r.IntN(2) == 0 {
			moved = n.Add(k)
		} else {
			moved = n.Remove(k)
			delete(reported, k)
		}
		for _, m := range moved {
			reported[m] = n.Of(m)
		}
		if d := cmp.Diff(n.numberByKey, reported); d != "" {
			t.Fatalf("(-numbers +as Add and Remove reported them)\n%s", d)
		}
	}
}

func TestSmallerKeyWinsNumberCollision(t *testing.T) {
	low, high := Key{0, 0, 0, 9, 0, 0, 0, 5}, Key{0, 0, 0, 9, 0, 0, 0, 6}
	n := NewNumberAllocator()
	n.Add(high)
	if got := n.Of(high); got != 9 {
		t.Errorf("alone, the larger key has %d, want 9", got)
	}
	n.Add(low)
	if n.Of(low) != 9 || n.Of(high) != 6 {
		t.Errorf("together: smaller %d, larger %d, want 9 and 6", n.Of(low), n.Of(high))
	}
	n.Remove(low)
	if got := n.Of(high); got != 9 {
		t.Errorf("alone again, the larger key has %d, want 9", got)
	}
}
