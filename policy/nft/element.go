package nft

import (
	"slices"
	"strings"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/policy/ruleset"
)

// appendElement appends one element in its google/nftables representation. An interval of a single field becomes two
// elements, as the kernel requires: the interval's first key, and the first key after the interval.
func appendElement(list []nftables.SetElement, spec ruleset.SetSpec, c elementOp) []nftables.SetElement {
	e := nftables.SetElement{Key: []byte(convertKeyByteOrder(spec, c.Key.Low))}
	switch {
	case c.delete:
	case spec.Data == ruleset.TypeVerdict:
		e.VerdictData = encodeVerdict(c.Value.Verdict)
	case spec.Data == ruleset.TypeClassID:
		e.Val = []byte(nativeEndian32(c.Value.Priority))
	}
	if isConcatOfIntervals(spec) {
		e.KeyEnd = []byte(convertKeyByteOrder(spec, c.Key.High))
	}
	list = append(list, e)
	if end, ok := nextKey(c.Key.High); ok && isSingleFieldInterval(spec) {
		list = append(list, nftables.SetElement{Key: []byte(end), IntervalEnd: true})
	}
	return list
}

// convertKeyByteOrder converts a key between network byte order and the kernel's representation, in either direction.
// Sets without intervals store a classid in native byte order. Sets with intervals store it in network byte order, so
// that ranges compare correctly, and the rule swaps the bytes before the lookup.
func convertKeyByteOrder(spec ruleset.SetSpec, key string) string {
	if spec.Interval || !slices.Contains(spec.Key, ruleset.TypeClassID) || nativeEndian32(1)[0] == 0 {
		return key
	}
	b, at := []byte(key), 0
	for _, t := range spec.Key {
		if t == ruleset.TypeClassID {
			slices.Reverse(b[at : at+4])
		}
		at += 4 * sizeInWords(t)
	}
	return string(b)
}

// nextKey returns key plus one, as a big-endian number, or false on overflow.
func nextKey(key string) (string, bool) {
	b := []byte(key)
	for i := len(b) - 1; i >= 0; i-- {
		b[i]++
		if b[i] != 0 {
			return string(b), true
		}
	}
	return "", false
}

// previousKey returns key minus one, as a big-endian number. The key must not be zero.
func previousKey(key string) string {
	b := []byte(key)
	for i := len(b) - 1; i >= 0; i-- {
		b[i]--
		if b[i] != 0xff {
			break
		}
	}
	return string(b)
}

// rawElement is a set element as the kernel dumps it. isIntervalEnd marks the first key after an interval, and
// isCatchAll marks the element "*", which has no key.
type rawElement struct {
	key                       ruleset.Key
	value                     ruleset.Value
	isIntervalEnd, isCatchAll bool
}

func parseElements(spec ruleset.SetSpec, message nfnetlink.Attributes) []rawElement {
	var out []rawElement
	for element := range message.Nested(unix.NFTA_SET_ELEM_LIST_ELEMENTS).All() {
		out = append(out, parseElement(spec, element.Value))
	}
	return out
}

func parseElement(spec ruleset.SetSpec, a nfnetlink.Attributes) rawElement {
	var e rawElement
	e.key.Low = convertKeyByteOrder(spec, padKey(spec, string(a.DataValue(unix.NFTA_SET_ELEM_KEY))))
	if isConcatOfIntervals(spec) {
		e.key.High = e.key.Low
		if high := string(a.DataValue(setElemKeyEnd)); high != "" {
			e.key.High = high
		}
	}
	flags := a.Uint32(unix.NFTA_SET_ELEM_FLAGS)
	e.isIntervalEnd, e.isCatchAll = flags&unix.NFT_SET_ELEM_INTERVAL_END != 0, flags&setElemCatchAll != 0
	switch spec.Data {
	case ruleset.TypeVerdict:
		e.value.Verdict = decodeVerdict(parseVerdict(a.Nested(unix.NFTA_SET_ELEM_DATA)))
	case ruleset.TypeClassID:
		if p := string(a.DataValue(unix.NFTA_SET_ELEM_DATA)); len(p) == 4 {
			e.value.Priority = parseNativeEndian32(p)
		}
	}
	return e
}

// padKey extends a key that is shorter than its set's key length, so that slicing it by field cannot panic.
func padKey(spec ruleset.SetSpec, key string) string {
	if n := keyLen(spec.Key); len(key) < n {
		return key + strings.Repeat("\x00", n-len(key))
	}
	return key
}

// mergeElements converts dumped elements to their representation in package ruleset. The kernel stores an interval of a
// single field as separate start and end entries, which are merged into one element.
func mergeElements(spec ruleset.SetSpec, in []rawElement) map[ruleset.Key]ruleset.Value {
	out := make(map[ruleset.Key]ruleset.Value, len(in))
	if !isSingleFieldInterval(spec) {
		for _, e := range in {
			out[e.key] = e.value
		}
		return out
	}
	slices.SortFunc(in, func(a, b rawElement) int {
		if c := strings.Compare(a.key.Low, b.key.Low); c != 0 || a.isIntervalEnd == b.isIntervalEnd {
			return c
		}
		if a.isIntervalEnd {
			return -1
		}
		return 1
	})
	for i, e := range in {
		if e.isIntervalEnd {
			continue
		}
		e.key.High = strings.Repeat("\xff", len(e.key.Low))
		if i+1 < len(in) {
			e.key.High = previousKey(in[i+1].key.Low)
		}
		out[e.key] = e.value
	}
	return out
}
