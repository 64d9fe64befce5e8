package nodetask

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"sort"
	"strings"
)

// maxMessageBytes is the size of a termination message that the kubelet preserves in a pod with up to three
// containers. It silently truncates a longer one.
const maxMessageBytes = 4096

// compressedPrefix starts a message whose JSON is compressed with gzip and encoded in base64.
const compressedPrefix = "gzip:"

// EncodeMessage returns the termination message for a task's result: its JSON if that fits, which every CLI can read,
// and otherwise compressed JSON. It fails instead of returning a message that the kubelet would truncate.
func EncodeMessage(result any) ([]byte, error) {
	plain, err := json.Marshal(result)
	if err != nil || len(plain) <= maxMessageBytes {
		return plain, err
	}
	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	_, _ = w.Write(plain) // a Buffer accepts every write
	_ = w.Close()
	message := base64.StdEncoding.AppendEncode([]byte(compressedPrefix), compressed.Bytes())
	if len(message) > maxMessageBytes {
		return nil, fmt.Errorf("the result needs %d bytes, but a termination message is limited to %d", len(message), maxMessageBytes)
	}
	return message, nil
}

// DecodeMessage decodes what EncodeMessage returned. A truncated message is an error.
func DecodeMessage(message string, result any) error {
	data := []byte(message)
	if encoded, ok := strings.CutPrefix(message, compressedPrefix); ok {
		r, err := gzip.NewReader(base64.NewDecoder(base64.StdEncoding, io.LimitReader(strings.NewReader(encoded), maxMessageBytes)))
		if err == nil {
			data, err = io.ReadAll(r)
		}
		if err != nil {
			return fmt.Errorf("decompress the termination message: %w", err)
		}
	}
	if err := json.Unmarshal(data, result); err != nil {
		return fmt.Errorf("decode the termination message: %w", err)
	}
	return nil
}

// Page returns f with as many of its routes as fit into one termination message, in sorted order and starting after
// the given route. It sets MoreRoutes if some did not fit. The position is a route and not an index, so that a change
// of the routing table between two pages skips no other route.
func (f Facts) Page(after Route) (Facts, error) {
	routes := slices.Compact(slices.SortedFunc(slices.Values(f.Routes), compareRoutes))
	routes = slices.DeleteFunc(routes, func(r Route) bool { return compareRoutes(r, after) <= 0 })
	encode := func(count int) error {
		f.Routes, f.MoreRoutes = routes[:count], count < len(routes)
		_, err := EncodeMessage(f)
		return err
	}
	if encode(len(routes)) == nil {
		return f, nil
	}
	count := sort.Search(len(routes), func(n int) bool { return encode(n+1) != nil })
	if err := encode(count); err != nil {
		return Facts{}, err
	}
	if count == 0 {
		return Facts{}, errors.New("the node's other facts leave no room for its routes in a termination message")
	}
	return f, nil
}

// compareRoutes orders the zero Route first.
func compareRoutes(a, b Route) int {
	return cmp.Or(a.To.Compare(b.To), cmp.Compare(a.Interface, b.Interface))
}
