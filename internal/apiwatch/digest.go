package apiwatch

import (
	"crypto/sha256"
	"encoding/binary"
	"strconv"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Digest identifies a set of objects and their resource versions, whatever the order of the changes that led to it.
// Agents and CLIs of different releases compare digests, so the computation must not change. The zero value is the
// empty set.
type Digest struct {
	hashes map[uint64]uint64 // by the hash of the object's namespace and name, which takes less memory than the name
	sum    uint64
}

// Put adds an object, or replaces its earlier version.
func (d *Digest) Put(o metav1.Object) {
	if d.hashes == nil {
		d.hashes = map[uint64]uint64{}
	}
	key, value := hash(o.GetNamespace(), o.GetName()), hash(string(o.GetUID()), o.GetResourceVersion())
	d.sum += value - d.hashes[key]
	d.hashes[key] = value
}

// Delete removes an object.
func (d *Digest) Delete(o metav1.Object) {
	key := hash(o.GetNamespace(), o.GetName())
	d.sum -= d.hashes[key]
	delete(d.hashes, key)
}

// Len returns the number of objects.
func (d *Digest) Len() int { return len(d.hashes) }

// String returns the value of agentapi.Input.Digest.
func (d *Digest) String() string { return strconv.FormatUint(d.sum, 16) }

func hash(first, second string) uint64 {
	sum := sha256.Sum256([]byte(first + "/" + second))
	return binary.BigEndian.Uint64(sum[:])
}
