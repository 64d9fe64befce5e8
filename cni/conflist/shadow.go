package conflist

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// shadowingFiles returns the configuration files that must be removed before the runtime will call Kith. A runtime uses
// the first file in name order.
func shadowingFiles(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	var paths []string
	for _, e := range entries {
		if e.Name() >= FileName || e.IsDir() || !slices.Contains([]string{".conf", ".conflist", ".json"}, filepath.Ext(e.Name())) {
			continue
		}
		path := filepath.Join(dir, e.Name())
		if data, err := readFile(path); err == nil && callsKith(decodeObject(data)) {
			break
		}
		paths = append(paths, path)
	}
	return paths, err
}

// callsKith reports whether a configuration contains Kith's entry at any depth, or may refer to it as Multus's
// clusterNetwork. That is a file, a directory, or a name that only Multus can resolve.
func callsKith(value any) bool {
	switch v := value.(type) {
	case []any:
		return slices.ContainsFunc(v, callsKith)
	case jsonObject:
		if network, _ := v["clusterNetwork"].(string); network != "" {
			isFile := strings.Contains(filepath.Ext(network), "conf") || filepath.Ext(network) == ".json"
			return !isFile || filepath.Base(network) == FileName
		}
		return v["type"] == pluginType || callsKith(slices.Collect(maps.Values(v)))
	}
	return false
}
