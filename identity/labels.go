package identity

import (
	"encoding/binary"
	"iter"
	"maps"
	"slices"
	"strings"
	"unique"
)

// Labels is a sorted label set with interned strings, because thousands of pods share a few hundred distinct keys and
// values. It implements labels.Labels of k8s.io/apimachinery, so selectors can match it.
type Labels []label

type label struct{ key, value unique.Handle[string] }

// MakeLabels converts a map to Labels.
func MakeLabels(m map[string]string) Labels {
	l := make(Labels, 0, len(m))
	for _, k := range slices.Sorted(maps.Keys(m)) {
		l = append(l, label{unique.Make(k), unique.Make(m[k])})
	}
	return l
}

// Has reports whether the label exists.
func (l Labels) Has(key string) bool {
	_, ok := l.Lookup(key)
	return ok
}

// Get returns the label's value, or "" if it does not exist.
func (l Labels) Get(key string) string {
	v, _ := l.Lookup(key)
	return v
}

// Lookup returns the label's value and whether the label exists.
func (l Labels) Lookup(key string) (string, bool) {
	n, ok := slices.BinarySearchFunc(l, key, func(l label, key string) int { return strings.Compare(l.key.Value(), key) })
	if !ok {
		return "", false
	}
	return l[n].value.Value(), true
}

// All iterates over the keys and values in key order.
func (l Labels) All() iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		for _, one := range l {
			if !yield(one.key.Value(), one.value.Value()) {
				return
			}
		}
	}
}

// Map returns the labels as a new map.
func (l Labels) Map() map[string]string {
	m := make(map[string]string, len(l))
	for _, x := range l {
		m[x.key.Value()] = x.value.Value()
	}
	return m
}

// String returns the labels as comma-separated key=value pairs.
func (l Labels) String() string {
	s := make([]string, len(l))
	for i, x := range l {
		s[i] = x.key.Value() + "=" + x.value.Value()
	}
	return strings.Join(s, ",")
}

func (l Labels) appendEncoding(b []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(len(l)))
	for _, x := range l {
		b = appendString(b, x.key.Value())
		b = appendString(b, x.value.Value())
	}
	return b
}
