package artifacts

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// Set is a directory with everything that a test cluster runs: programs in bin, the reference CNI plugins in cni, and
// the archives that every node imports in images.
type Set struct {
	Dir string
	// ContainerdV1 is true if containerd is a 1.x release, which has another configuration format.
	ContainerdV1 bool
}

// Bin returns the directory of programs, or the path of the named program.
func (s Set) Bin(name ...string) string {
	return filepath.Join(append([]string{s.Dir, "bin"}, name...)...)
}

// CNI returns the directory of the reference CNI plugins.
func (s Set) CNI() string { return filepath.Join(s.Dir, "cni") }

// Images returns the directory of image archives.
func (s Set) Images() string { return filepath.Join(s.Dir, "images") }

// Purpose selects which artifacts a Set contains.
type Purpose string

const (
	Tests        Purpose = "tests"     // everything that the test suites use
	Demo         Purpose = "demo"      // only what the demo needs, which is also enough for some suites
	MachineCheck Purpose = "rehearsal" // a node without Kubernetes, which takes seconds to build
)

// contents returns the names of the artifacts in each directory of a Set.
func (p Purpose) contents() (bin, cni, images []string) {
	if p == MachineCheck {
		return []string{"node"}, nil, nil
	}
	bin = append([]string{"node", "runc-clamp", "runc", "containerd", "containerd-shim-runc-v2", "ctr", "etcd", "kubectl"}, kubernetesServers()...)
	images = []string{"pause", "coredns", "busybox"}
	if p == Tests {
		bin = append(bin, "kubeadm")
		cni = []string{"loopback", "ptp", "host-local", "portmap", "bandwidth"}
		images = append(images, "agnhost")
	}
	return bin, cni, images
}

// ClusterSet builds the artifacts of a test cluster at their pinned versions, and returns them as a Set.
func (b *Builder) ClusterSet(ctx context.Context, purpose Purpose) (Set, error) {
	return b.VariantSet(ctx, purpose, Variant{})
}

// VariantSet is like ClusterSet for another Kubernetes release or datastore. Releases before KubernetesVersion need
// micromamba.
func (b *Builder) VariantSet(ctx context.Context, purpose Purpose, variant Variant) (Set, error) {
	paths, err := b.variantPrograms(ctx, variant)
	if err != nil {
		return Set{}, err
	}
	if usePrebuilt() && len(paths) == 0 {
		dir, err := b.prebuiltPath(prebuiltSet)
		return Set{Dir: dir}, err
	}
	if err := b.EnsurePackages(ctx, NodePackages()...); err != nil {
		return Set{}, err
	}
	unlock, err := b.lock()
	if err != nil {
		return Set{}, err
	}
	defer unlock()
	bin, cni, images := purpose.contents()
	for _, dir := range []struct {
		name, suffix string
		files        []string
		make         func(context.Context, string) (string, error)
	}{{"bin", "", bin, b.programLocked}, {"cni", "", cni, b.programLocked}, {"images", ".tar", images, b.imageLocked}} {
		for _, file := range dir.files {
			path := filepath.Join(dir.name, file+dir.suffix)
			if paths[path] != "" {
				continue
			}
			if paths[path], err = dir.make(ctx, file); err != nil {
				return Set{}, err
			}
		}
	}
	return b.assembleSet(paths)
}

// assembleSet hard-links the files into a directory whose name is a hash of their paths.
func (b *Builder) assembleSet(paths map[string]string) (Set, error) {
	set := Set{Dir: filepath.Join(b.Cache, "sets", cacheKey(fmt.Sprint(paths)))}
	for name, path := range paths {
		if err := hardLink(path, filepath.Join(set.Dir, name)); err != nil {
			return Set{}, fmt.Errorf("assemble the artifacts: %w", err)
		}
	}
	return set, nil
}

func hardLink(from, to string) error {
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		return err
	}
	if err := os.Link(from, to); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}
