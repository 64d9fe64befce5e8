package identity

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
)

// UnknownNumber is the number that is reserved for pods whose identity is unknown. It is never assigned to a key.
const UnknownNumber uint32 = 0xffffffff

// numberAllocator assigns each key a unique 32-bit number, which is a hash of the key and is never 0 or Unknown. On a
// collision, the smaller key keeps the number and the other moves to its next hash. The numbers therefore depend only
// on the set of keys, not on the order of insertion.
type numberAllocator struct {
	ownerByNumber map[uint32]keyAttempt
	// keys that lost a collision for the number, and may take it once it is free
	displacedByNumber map[uint32][]keyAttempt
	numberByKey       map[Key]uint32
}

// keyAttempt is a key together with an attempt index, which selects one of the key's candidate numbers (see
// candidateNumber).
type keyAttempt struct {
	key     Key
	attempt int
}

// newNumberAllocator returns an empty numberAllocator.
func newNumberAllocator() *numberAllocator {
	return &numberAllocator{ownerByNumber: map[uint32]keyAttempt{}, displacedByNumber: map[uint32][]keyAttempt{}, numberByKey: map[Key]uint32{}}
}

// of returns the key's number, or 0 if it has none.
func (n *numberAllocator) of(k Key) uint32 { return n.numberByKey[k] }

// add assigns a number to k. It returns k and the keys that it displaced, in no particular order, or nil if k already
// has a number.
func (n *numberAllocator) add(k Key) []Key {
	if _, ok := n.numberByKey[k]; ok {
		return nil
	}
	var changed []Key
	c := keyAttempt{key: k}
	for {
		num := candidateNumber(c.key, c.attempt)
		currentOwner, taken := n.ownerByNumber[num]
		switch {
		case !isAssignable(num):
		case !taken:
			n.assign(num, c)
			return append(changed, c.key)
		case c.key.compare(currentOwner.key) < 0:
			n.assign(num, c)
			changed = append(changed, c.key)
			n.displacedByNumber[num] = append(n.displacedByNumber[num], currentOwner)
			c = currentOwner
		default:
			n.displacedByNumber[num] = append(n.displacedByNumber[num], c)
		}
		c.attempt++
	}
}

// remove frees k's number. It returns the keys that get another number as a result.
func (n *numberAllocator) remove(k Key) []Key {
	num, ok := n.numberByKey[k]
	if !ok {
		return nil
	}
	c := n.ownerByNumber[num]
	delete(n.numberByKey, k)
	n.removeFromDisplacedLists(c)
	var changed []Key
	for {
		delete(n.ownerByNumber, num)
		next, ok := n.smallestDisplaced(num)
		if !ok {
			return changed
		}
		old := n.ownerByNumber[n.numberByKey[next.key]]
		free := n.numberByKey[next.key]
		for a := next.attempt; a < old.attempt; a++ {
			n.removeDisplaced(candidateNumber(next.key, a), next.key)
		}
		n.assign(num, next)
		changed = append(changed, next.key)
		num = free
	}
}

func (n *numberAllocator) assign(num uint32, c keyAttempt) {
	n.ownerByNumber[num] = c
	n.numberByKey[c.key] = num
}

// smallestDisplaced returns the smallest key that was displaced from num.
func (n *numberAllocator) smallestDisplaced(num uint32) (keyAttempt, bool) {
	w := n.displacedByNumber[num]
	if len(w) == 0 {
		return keyAttempt{}, false
	}
	return slices.MinFunc(w, func(a, b keyAttempt) int { return a.key.compare(b.key) }), true
}

// removeFromDisplacedLists removes a key from displacedByNumber for every candidate number that the key tried before
// c.attempt.
func (n *numberAllocator) removeFromDisplacedLists(c keyAttempt) {
	for a := range c.attempt {
		n.removeDisplaced(candidateNumber(c.key, a), c.key)
	}
}

func (n *numberAllocator) removeDisplaced(num uint32, k Key) {
	w := slices.DeleteFunc(n.displacedByNumber[num], func(c keyAttempt) bool { return c.key == k })
	if len(w) == 0 {
		delete(n.displacedByNumber, num)
		return
	}
	n.displacedByNumber[num] = w
}

func isAssignable(num uint32) bool { return num != 0 && num != UnknownNumber }

// candidateNumber returns the key's number for the given attempt. The first eight attempts use the 32-bit words of the
// key, which is already a hash. Later ones hash the key with the attempt.
func candidateNumber(k Key, attempt int) uint32 {
	const words = sha256.Size / 4
	if attempt < words {
		return binary.BigEndian.Uint32(k[4*attempt:])
	}
	sum := sha256.Sum256(binary.BigEndian.AppendUint32(k[:], uint32(attempt)))
	return binary.BigEndian.Uint32(sum[:])
}
