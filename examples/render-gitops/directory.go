package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/internal/render"
)

// source holds the settings with which a path is rendered.
type source struct {
	release, namespace string
	values             []string // Helm values as YAML, in ascending precedence
	helmFlags          []string
	// includes, if set, selects files by their relative path. Subdirectories are then read as plain manifests.
	includes func(file string) bool
}

// inCheckout returns the location of a path that starts at the repository's root, and cannot climb above it.
func (r *renderer) inCheckout(path string) string {
	return filepath.Join(r.checkout, filepath.Clean("/"+path))
}

func hasFile(dir, name string) bool {
	_, err := os.Stat(filepath.Join(dir, name))
	return err == nil
}

func isEmpty(dir string) bool {
	entries, _ := os.ReadDir(dir)
	return len(entries) == 0
}

// addIgnoredSettings adds a placeholder for each file that the controllers read although no object names it.
func (r *renderer) addIgnoredSettings() error {
	return fs.WalkDir(os.DirFS(r.checkout), ".", func(name string, _ fs.DirEntry, err error) error {
		if matchesGlob("{.sourceignore,.argocd-source*.yaml}", filepath.Base(name)) {
			r.addPlaceholder("IgnoredSettings", name, r.readValues(name, nil))
		}
		return err
	})
}

// render returns the objects of the kustomizations, charts and plain manifests at or below a path.
func (r *renderer) render(path string, s source) (out []object) {
	root := r.inCheckout(path)
	_ = filepath.WalkDir(root, func(name string, entry fs.DirEntry, err error) error {
		var data []byte
		isRoot, parse := name == root, r.parseOrSkip
		switch {
		case err != nil:
		case r.isSkipped(name):
			err = errors.New("--skip names it")
		case !isRoot && strings.HasPrefix(entry.Name(), ".git"):
		case entry.IsDir() && isEmpty(name):
			err = errors.New("the directory is empty, and may be a submodule")
		case !isRoot && s.includes != nil && entry.IsDir():
			return nil
		case render.KustomizationIn(name) != "":
			parse = r.parseOrFail
			data, err = kustomize(name)
		case hasFile(name, "Chart.yaml"):
			parse = r.parseOrFail
			data, err = r.renderChart(name, s)
		case entry.IsDir():
			return nil
		case s.includes != nil && !s.includes(strings.TrimPrefix(name, root+"/")):
		case filepath.Ext(name) == ".jsonnet":
			err = fmt.Errorf("%s needs Jsonnet", entry.Name())
		case slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(name)), entry.Type() == fs.ModeSymlink:
			if data, err = os.ReadFile(name); bytes.Contains(data, []byte("apiVersion")) {
				parse = r.parseOrFail
			}
		}
		out = append(out, parse(strings.TrimPrefix(name, r.checkout+"/"), data, err)...)
		if entry != nil && entry.IsDir() {
			return filepath.SkipDir
		}
		return nil
	})
	return out
}

// parseOrSkip returns the objects in data. err is the error of the step that produced data.
func (r *renderer) parseOrSkip(name string, data []byte, err error) (objects []object) {
	if err == nil {
		objects, err = parseObjects(data)
	}
	if err != nil {
		r.skip(name, err)
	}
	return objects
}

// runner gives each program enough time to download bases and charts.
func runner() render.Runner { return render.Runner{Timeout: 15 * time.Minute} }

// withStderr adds a program's own message to its error.
func withStderr(out []byte, err error) ([]byte, error) {
	if failure, ok := errors.AsType[*render.Error](err); ok {
		return nil, fmt.Errorf("%w: %s", err, failure.Stderr)
	}
	return out, err
}

func (r *renderer) renderChart(dir string, s source) ([]byte, error) {
	// --dependency-update only adds missing charts, so it keeps an earlier run's copy of a local dependency.
	chart, _ := os.ReadFile(filepath.Join(dir, "Chart.yaml")) // helm reports an unreadable file
	if bytes.Contains(chart, []byte("file://")) {
		if _, err := withStderr(runner().Run(context.Background(), "helm", "dependency", "update", dir)); err != nil {
			return nil, err
		}
	}
	args := append([]string{"--dependency-update"}, s.helmFlags...)
	for i, values := range s.values {
		file := filepath.Join(r.tempDir, fmt.Sprint("values-", i))
		if err := os.WriteFile(file, []byte(values), 0o600); err != nil {
			return nil, err
		}
		args = append(args, "--values="+file)
	}
	release := render.Release{Name: cmp.Or(s.release, filepath.Base(dir)), Namespace: cmp.Or(s.namespace, "default")}
	return withStderr(runner().Template(context.Background(), dir, release, args...))
}

// readValues returns the content of a file, which the Helm settings may declare optional. It does not expand patterns,
// so a pattern is never optional.
func (r *renderer) readValues(path string, settings object) string {
	if r.isSkipped(r.inCheckout(path)) {
		r.skip(path, errors.New("--skip names it"))
		return ""
	}
	data, err := os.ReadFile(r.inCheckout(path))
	optional := settings["ignoreMissingValueFiles"] == true || settings["ignoreMissingValuesFiles"] == true // Argo CD, Flux
	required := !optional || strings.ContainsAny(path, "*?[")
	if err != nil && required {
		r.skip(path, err)
	}
	return string(data)
}
