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
	hashes         map[uint64]uint64 // by the hash of the object's namespace and name, which takes less memory than the name
	sum            uint64
	sumByNamespace map[string]uint64
}

// fingerprint is what a Digest needs of an object.
type fingerprint struct {
	namespace  string
	key, value uint64
}

func fingerprintOf(o metav1.Object) fingerprint {
	return fingerprint{o.GetNamespace(), hash(o.GetNamespace(), o.GetName()), hash(string(o.GetUID()), o.GetResourceVersion())}
}

// Put adds an object, or replaces its earlier version.
func (d *Digest) Put(o metav1.Object) { d.add(fingerprintOf(o)) }

// delete removes an object.
func (d *Digest) delete(o metav1.Object) { d.remove(fingerprintOf(o)) }

func (d *Digest) add(f fingerprint) {
	if d.hashes == nil {
		d.hashes, d.sumByNamespace = map[uint64]uint64{}, map[string]uint64{}
	}
	difference := f.value - d.hashes[f.key]
	d.sum += difference
	d.sumByNamespace[f.namespace] += difference
	d.hashes[f.key] = f.value
}

func (d *Digest) remove(f fingerprint) {
	f.value = 0
	d.add(f)
	delete(d.hashes, f.key)
	if d.sumByNamespace[f.namespace] == 0 {
		delete(d.sumByNamespace, f.namespace)
	}
}

// sumOf returns the sum of the fingerprints' values in a part of the set.
func (d *Digest) sumOf(scope Scope) uint64 {
	switch {
	case scope.Name != "":
		return d.hashes[hash(scope.Namespace, scope.Name)]
	case scope.Namespace != "":
		return d.sumByNamespace[scope.Namespace]
	}
	return d.sum
}

// Len returns the number of objects.
func (d *Digest) Len() int { return len(d.hashes) }

// String returns the value of agentapi.Input.Digest.
func (d *Digest) String() string { return strconv.FormatUint(d.sum, 16) }

func hash(first, second string) uint64 {
	sum := sha256.Sum256([]byte(first + "/" + second))
	return binary.BigEndian.Uint64(sum[:])
}
