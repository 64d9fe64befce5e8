package conflist

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// shadowingFiles returns the configuration files in dir that sort before Kith's file and do not call Kith. A runtime
// uses only the first file in name order, so these files must be removed for Kith to run.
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

// callsKith reports whether a decoded configuration may invoke Kith: either it contains Kith's entry at any depth, or
// its Multus clusterNetwork may refer to Kith. A clusterNetwork that is a file must be Kith's file. A directory or
// network name, which only Multus can resolve, is assumed to be Kith.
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
