package host

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"

	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/nodetask"
)

// bundledConfigPattern matches the configuration file of the containerd that k3s, RKE2, k0s or MicroK8s starts. The
// kubelet uses that containerd, whatever other runtimes the node has.
var bundledConfigPattern = regexp.MustCompile(`/agent/etc/containerd/config\.toml$|/k0s/|/microk8s/`)

// detectRuntime reads the CNI directories from the configuration of the running containerd or CRI-O.
func (t *taskRunner) detectRuntime(processes [][]string) nodetask.Runtime {
	if slices.ContainsFunc(processes, isK3sContainerd) {
		return t.readK3sRuntimeConfig()
	}
	var found []nodetask.Runtime
	for _, args := range processes {
		switch filepath.Base(args[0]) {
		case "containerd":
			file := configFileFromArgs(args, "/etc/containerd/config.toml")
			// The file is missing if the process belongs to a cluster that runs in containers on this node.
			if _, err := os.Stat(t.hostPath(file)); err == nil && bundledConfigPattern.MatchString(file) {
				return t.readRuntimeConfig(file)
			}
			found = append(found, t.readRuntimeConfig(file))
		case "crio":
			files := []string{configFileFromArgs(args, "/etc/crio/crio.conf")}
			found = append(found, t.readRuntimeConfig(append(files, t.hostGlob("/etc/crio/crio.conf.d/*")...)...))
		}
	}
	// Docker may run a second containerd, so prefer the runtime whose directories match Kith's configuration.
	for _, r := range found {
		if r.ConfDir == t.cfg.CNI.ConfDir && slices.Contains(r.BinDirs, t.cfg.CNI.BinDir) {
			return r
		}
	}
	if len(found) == 0 {
		return nodetask.Runtime{Error: "found no containerd or crio process"}
	}
	return found[0]
}

func configFileFromArgs(args []string, fallback string) string {
	for i, arg := range args {
		if value, ok := strings.CutPrefix(arg, "--config="); ok {
			return value
		}
		if (arg == "-c" || arg == "--config") && i+1 < len(args) {
			return args[i+1]
		}
	}
	return fallback
}

// hostGlob expands a pattern under the node's root directory, and returns the matches without the root's prefix.
func (t *taskRunner) hostGlob(pattern string) (paths []string) {
	for _, path := range listMatching(t.hostPath(filepath.Dir(pattern)), filepath.Base(pattern)) {
		paths = append(paths, filepath.Join(filepath.Dir(pattern), filepath.Base(path)))
	}
	return paths
}

// readRuntimeConfig returns the CNI directories that result from applying the TOML files and their imports in order.
func (t *taskRunner) readRuntimeConfig(files ...string) nodetask.Runtime {
	defaults := config.Default().CNI
	r := nodetask.Runtime{File: files[0], BinDirs: []string{defaults.BinDir}, ConfDir: defaults.ConfDir}
	for i := 0; i < len(files); i++ {
		data, err := readLimitedFile(t.hostPath(files[i]))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		var document map[string]any
		if err == nil {
			err = toml.Unmarshal(data, &document)
		}
		if err != nil {
			return nodetask.Runtime{Error: fmt.Sprintf("read %s: %v", files[i], err)}
		}
		setCNIDirectories(&r, "", document)
		for _, pattern := range pathList(document["imports"]) {
			if !filepath.IsAbs(pattern) {
				pattern = filepath.Join(filepath.Dir(files[i]), pattern)
			}
			files = append(files, slices.DeleteFunc(t.hostGlob(pattern), func(f string) bool { return slices.Contains(files, f) })...)
		}
	}
	return t.withConfiguredNames(r)
}

// setCNIDirectories copies the CNI directory settings from a TOML table to r. It searches all nested tables, because
// the settings' location differs between versions of containerd's format.
func setCNIDirectories(r *nodetask.Runtime, name string, table map[string]any) {
	for _, key := range slices.Sorted(maps.Keys(table)) {
		if inner, ok := table[key].(map[string]any); ok {
			setCNIDirectories(r, key, inner)
		}
		dirs := pathList(table[key])
		if len(dirs) == 0 {
			continue
		}
		switch name + "." + key {
		case "cni.bin_dir", "cni.bin_dirs", "network.plugin_dirs":
			r.BinDirs = dirs
		case "cni.conf_dir", "network.network_dir":
			r.ConfDir = dirs[0]
		}
	}
}

// pathList returns the non-empty paths in a TOML value that is a string or a list of strings.
func pathList(value any) (paths []string) {
	values, ok := value.([]any)
	if !ok {
		values = []any{value}
	}
	for _, v := range values {
		if s, _ := v.(string); s != "" {
			paths = append(paths, filepath.Clean(s))
		}
	}
	return paths
}
