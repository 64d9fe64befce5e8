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
		want := newNumberAllocator()
		for k := range keys {
			want.add(k)
		}
		got := newNumberAllocator()
		for range 60 {
			k := collidingKey(r)
			keep, toggled := r.IntN(2) == 0, k
			if keep {
				got.add(toggled)
			} else {
				got.remove(toggled)
			}
		}
		for k := range maps.Clone(got.numberByKey) {
			if _, ok := keys[k]; !ok {
				got.remove(k)
			}
		}
		for k := range keys {
			got.add(k)
		}
		if d := cmp.Diff(want.numberByKey, got.numberByKey); d != "" {
			t.Fatalf("seed %d: (-added once +after others)\n%s", seed, d)
		}
		expectUniqueNumbers(t, got)
		for k := range keys {
			got.remove(k)
		}
		if len(got.numberByKey)+len(got.ownerByNumber)+len(got.displacedByNumber) > 0 {
			t.Fatalf("seed %d: state is left after all keys were removed: %+v", seed, got)
		}
	}
}

func expectUniqueNumbers(t *testing.T, n *numberAllocator) {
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
	n := newNumberAllocator()
	reported := map[Key]uint32{}
	for range 400 {
		k := collidingKey(r)
		var moved []Key
		if r.IntN(2) == 0 {
			moved = n.add(k)
		} else {
			moved = n.remove(k)
			delete(reported, k)
		}
		for _, m := range moved {
			reported[m] = n.of(m)
		}
		if d := cmp.Diff(n.numberByKey, reported); d != "" {
			t.Fatalf("(-numbers +as Add and Remove reported them)\n%s", d)
		}
	}
}

func TestSmallerKeyWinsNumberCollision(t *testing.T) {
	low, high := Key{0, 0, 0, 9, 0, 0, 0, 5}, Key{0, 0, 0, 9, 0, 0, 0, 6}
	n := newNumberAllocator()
	n.add(high)
	if got := n.of(high); got != 9 {
		t.Errorf("alone, the larger key has %d, want 9", got)
	}
	n.add(low)
	if n.of(low) != 9 || n.of(high) != 6 {
		t.Errorf("together: smaller %d, larger %d, want 9 and 6", n.of(low), n.of(high))
	}
	n.remove(low)
	if got := n.of(high); got != 9 {
		t.Errorf("alone again, the larger key has %d, want 9", got)
	}
}
