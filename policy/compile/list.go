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
type list struct {
	keys   []ruleset.Key
	values []ruleset.Value // nil unless the list is a verdict map
	users  int
}

// familyLists holds the names of an IPv4 list and an IPv6 list. A name is empty if that family has no elements.
type families struct{ four, six string }

// hash128 returns the first 128 bits of the SHA-256 of s in hex, for use in chain and set names.
func hash128(s string) string {
	sum := sha256.Sum256([]byte(s))
	return hex.EncodeToString(sum[:16])
}

// acquireList takes a reference to the list with the given name prefix and elements, creating it if necessary, and
// returns its name. The keys must be sorted. A hash collision with a different list is resolved by hashing again with a
// counter.
func (c *Compiler) useList(kind string, keys []ruleset.Key, values []ruleset.Value) string {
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
		c.lists[name] = &list{keys: keys, values: values}
		c.want.putSet(ruleset.SpecOf(name))
		for i, k := range keys {
			var v ruleset.Value
			if values != nil {
				v = values[i]
			}
			c.want.put(name, k, v)
		}
	}
	c.lists[name].users++
	return name
}

// releaseList drops a reference to a list. An unused list is kept until the end of recompute, because another rule
// group may acquire it.
func (c *Compiler) leaveList(name string) {
	l := c.lists[name]
	if l.users--; l.users == 0 {
		c.dirty.idle[name] = struct{}{}
	}
}

// deleteUnusedLists removes the lists without references from the ruleset.
func (c *Compiler) dropLists() {
	for name := range c.dirty.idle {
		if l := c.lists[name]; l != nil && l.users == 0 {
			c.want.deleteSet(name)
			delete(c.lists, name)
		}
	}
}
