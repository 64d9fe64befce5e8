package conflist

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"reflect"
	"slices"
	"syscall"

	"github.com/kithnet/kith/cni"
)

// maxConfigBytes limits the size of a network configuration file. Real ones have a few kilobytes.
const maxConfigBytes = 1 << 20

// jsonObject is a decoded JSON object. It is untyped so that other programs' fields are preserved.
type jsonObject = map[string]any

func readFile(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // opening a FIFO must not block
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	info, err := f.Stat()
	switch {
	case err != nil:
		return nil, err
	case !info.Mode().IsRegular():
		return nil, fmt.Errorf("%s is not a regular file", path)
	case info.Size() > maxConfigBytes:
		return nil, fmt.Errorf("%s exceeds the limit of 1 MiB", path)
	}
	return io.ReadAll(io.LimitReader(f, maxConfigBytes))
}

// decodeObject returns the JSON object at the start of data, or nil if there is none.
func decodeObject(data []byte) jsonObject {
	decoder := json.NewDecoder(bytes.NewReader(bytes.TrimPrefix(data, []byte("\ufeff"))))
	decoder.UseNumber()
	var o jsonObject
	if decoder.Decode(&o) != nil {
		return nil
	}
	return o
}

// merge returns the existing list with Kith's entry and settings replaced. If only the formatting would change, it
// returns existing unmodified. Otherwise Kith and another installer could keep reformatting the file, each triggered by
// the other's write.
func merge(existing []byte, socket string, versions []string) ([]byte, error) {
	rendered, err := render(socket, versions)
	if err != nil {
		return nil, err
	}
	old, ours, merged := decodeObject(existing), decodeObject(rendered), jsonObject{}
	maps.Copy(merged, old)
	maps.Copy(merged, ours)
	chain := replaceKithEntry(pluginEntries(old), pluginEntries(ours)[0])
	merged["plugins"] = chain
	if len(chain) > 1 {
		// Other plugins are chained, and many plugins do not support CNI 1.1.0. Remove cniVersions, because a runtime
		// would pick the newest version in it without asking the plugins.
		delete(merged, "cniVersions")
		if version := old["cniVersion"]; version == "0.3.1" || version == "0.4.0" {
			merged["cniVersion"] = version
		}
	}
	switch {
	case reflect.DeepEqual(merged, old) && json.Valid(existing):
		return existing, nil
	case reflect.DeepEqual(merged, ours):
		return rendered, nil
	}
	data, err := json.MarshalIndent(merged, "", "  ")
	if err == nil && len(data) >= maxConfigBytes {
		err = errors.New("the updated list would exceed the limit of 1 MiB")
	}
	return append(data, '\n'), err
}

func pluginEntries(list jsonObject) []any {
	all, _ := list["plugins"].([]any)
	return all
}

// replaceKithEntry returns the plugin chain with Kith's old entry replaced by ours, or with ours first if there was
// none. It also removes two kinds of entries: kith-portmap and kith-bandwidth, which a list on disk may still
// name, and entries without a type, which make a runtime reject the whole list.
func replaceKithEntry(chain []any, ours any) []any {
	var others []any
	position := 0
	for _, entry := range chain {
		fields, _ := entry.(jsonObject)
		switch kind, _ := fields["type"].(string); kind {
		case pluginType:
			position = len(others)
		case "", cni.Portmap, cni.Bandwidth:
		default:
			others = append(others, entry)
		}
	}
	return slices.Insert(others, position, ours)
}
