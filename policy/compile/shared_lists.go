package compile

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy/ruleset"
)

// sharedList is an immutable, reference-counted interval set or map that is named by a hash of its elements.
type sharedList struct {
	keys     []ruleset.Key
	values   []ruleset.Value // nil unless the list is a verdict map
	refCount int
}

// familyLists holds the names of an IPv4 list and an IPv6 list. A name is empty if that family has no elements.
type familyLists struct{ ipv4, ipv6 string }

// hash128 returns the first 128 bits of the SHA-256 of s in hex, for use in chain and set names.
func hash128(s string) string {
	sum := sha256.Sum256([]byte(s))
	return hex.EncodeToString(sum[:16])
}

// acquireList takes a reference to the list with the given name prefix and elements, creating it if necessary, and
// returns its name. The keys must be sorted. A hash collision with a different list is resolved by hashing again with a
// counter.
func (c *Compiler) acquireList(kind string, keys []ruleset.Key, values []ruleset.Value) string {
	var b strings.Builder
	for _, k := range keys {
		b.WriteString(k.Low)
		b.WriteString(k.High)
	}
	for _, v := range values {
		fmt.Fprintln(&b, v.Verdict)
	}
	name := kind + c.hash(b.String())
	for n := 1; c.lists[name] != nil && !(slices.Equal(c.lists[name].keys, keys) && slices.Equal(c.lists[name].values, values)); n++ {
		name = kind + c.hash(fmt.Sprintf("%d\n%s", n, b.String()))
	}
	if c.lists[name] == nil {
		c.lists[name] = &sharedList{keys: keys, values: values}
		c.desired.putSet(ruleset.SpecOf(name))
		for i, k := range keys {
			var v ruleset.Value
			if values != nil {
				v = values[i]
			}
			c.desired.putElement(name, k, v)
		}
	}
	c.lists[name].refCount++
	return name
}

// releaseList drops a reference to a list. An unused list is kept until the end of recompute, because another rule
// group may acquire it.
func (c *Compiler) releaseList(name string) {
	l := c.lists[name]
	if l.refCount--; l.refCount == 0 {
		c.dirty.unusedLists[name] = struct{}{}
	}
}

// deleteUnusedLists removes the lists without references from the ruleset.
func (c *Compiler) deleteUnusedLists() {
	for name := range c.dirty.unusedLists {
		if l := c.lists[name]; l != nil && l.refCount == 0 {
			c.desired.deleteSet(name)
			delete(c.lists, name)
		}
	}
}
