package host

import (
	"path/filepath"
	"slices"

	"github.com/kithnet/kith/internal/nodetask"
)

// withConfiguredNames replaces each directory of r by the name that Kith's configuration has for the same directory.
// MicroK8s, for example, gives containerd a directory of one snap revision, to which the link "current" points.
func (t *taskRunner) withConfiguredNames(r nodetask.Runtime) nodetask.Runtime {
	r.BinDirs = slices.Clone(r.BinDirs)
	for i, dir := range r.BinDirs {
		if t.isSameDirectory(dir, t.cfg.CNI.BinDir) {
			r.BinDirs[i] = t.cfg.CNI.BinDir
		}
	}
	if t.isSameDirectory(r.ConfDir, t.cfg.CNI.ConfDir) {
		r.ConfDir = t.cfg.CNI.ConfDir
	}
	return r
}

func (t *taskRunner) isSameDirectory(a, b string) bool {
	return resolveSymlinks(t.hostPath(a)) == resolveSymlinks(t.hostPath(b))
}

// resolveSymlinks resolves the links in the part of path that exists. A node without a CNI plugin may lack the rest.
func resolveSymlinks(path string) string {
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	parent := filepath.Dir(path)
	if parent == path {
		return path
	}
	return filepath.Join(resolveSymlinks(parent), filepath.Base(path))
}
