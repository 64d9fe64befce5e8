package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/internal/render"
)

// kustomize allows files outside the directory, as Flux does.
func kustomize(dir string) ([]byte, error) {
	return withStderr(runner().Kustomize(context.Background(), dir, "--load-restrictor=LoadRestrictionsNone", "--enable-helm"))
}

// kustomizationFields returns those of a controller's settings for a path that are fields of a kustomization.
func (r *renderer) kustomizationFields(path string, settings object) object {
	k := object{}
	for _, field := range []string{"namespace", "namePrefix", "nameSuffix", "commonLabels", "commonAnnotations", "labels", "patches"} {
		if settings[field] != nil && settings[field] != "" {
			k[field] = settings[field]
		}
	}
	for _, component := range listOf[string](settings["components"]) {
		if settings["ignoreMissingComponents"] != true || hasFile(r.inCheckout(path), component) {
			k["components"] = append(listOf[any](k["components"]), component)
		}
	}
	return k
}

// renderWithSettings renders a path with a controller's kustomize settings. Flux and Argo CD edit the directory's own
// kustomization, so its namespace, labels and patches also apply to the components that they add.
func (r *renderer) renderWithSettings(path string, s source, settings object) []object {
	dir, fields := r.inCheckout(path), r.kustomizationFields(path, settings)
	switch {
	case r.isSkipped(dir) || !hasFile(dir, ".") || len(fields) == 0:
		return r.render(path, s)
	case render.KustomizationIn(dir) == "":
		return r.overlay(path, r.render(path, s), settings)
	}
	data, err := r.kustomizeEdited(dir, fields)
	return r.parseOrFail(path, data, err)
}

// kustomizeEdited builds the kustomization in dir with further fields. It does not modify the checkout.
func (r *renderer) kustomizeEdited(dir string, fields object) ([]byte, error) {
	file, k := filepath.Join(dir, render.KustomizationIn(dir)), object{}
	text, err := os.ReadFile(file)
	var own object
	if err = cmp.Or(err, yaml.Unmarshal(text, &own)); err != nil {
		return nil, err
	}
	maps.Copy(k, own)
	for field, value := range fields {
		switch value := value.(type) {
		case []any:
			k[field] = slices.Concat(listOf[any](own[field]), value)
		case map[string]any:
			k[field] = merged(own.child(field), value)
		default:
			k[field] = value
		}
	}
	edited, err := r.linkAllExcept(file)
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(edited, []byte(k.String()), 0o600); err != nil {
		return nil, err
	}
	return kustomize(filepath.Dir(edited))
}

// linkAllExcept mirrors the checkout with symbolic links, except for one file. It returns that file's path in the
// mirror.
func (r *renderer) linkAllExcept(file string) (string, error) {
	dir, err := filepath.EvalSymlinks(filepath.Dir(file))
	if err != nil {
		return "", err
	}
	relative, inside := strings.CutPrefix(filepath.Join(dir, filepath.Base(file)), r.checkout+"/")
	if !inside {
		return "", fmt.Errorf("%s is outside the checkout", dir)
	}
	mirror, err := os.MkdirTemp(r.tempDir, "checkout-")
	if err != nil {
		return "", err
	}
	original := r.checkout
	for element := range strings.SplitSeq(relative, "/") {
		entries, err := os.ReadDir(original)
		err = cmp.Or(err, os.MkdirAll(mirror, 0o700))
		for _, entry := range entries {
			if entry.Name() != element {
				err = cmp.Or(err, os.Symlink(filepath.Join(original, entry.Name()), filepath.Join(mirror, entry.Name())))
			}
		}
		if err != nil {
			return "", err
		}
		original, mirror = filepath.Join(original, element), filepath.Join(mirror, element)
	}
	return mirror, nil
}

// overlay applies a controller's kustomize settings to the objects of a path that has no kustomization.
func (r *renderer) overlay(path string, objects []object, settings object) []object {
	k := r.kustomizationFields(path, settings)
	var components []string
	for _, component := range listOf[string](k["components"]) {
		relative, _ := filepath.Rel(r.tempDir, r.inCheckout(filepath.Join(path, component))) // both paths are absolute
		components = append(components, relative)
	}
	if len(k) == 0 || len(objects)+len(components) == 0 {
		return objects
	}
	k["resources"], k["components"] = []string{"objects.yaml"}, components
	var text bytes.Buffer
	for _, o := range objects {
		fmt.Fprint(&text, "---\n", o)
	}
	err := cmp.Or(
		os.WriteFile(filepath.Join(r.tempDir, "objects.yaml"), text.Bytes(), 0o600),
		os.WriteFile(filepath.Join(r.tempDir, "kustomization.yaml"), []byte(k.String()), 0o600),
	)
	var data []byte
	if err == nil {
		data, err = kustomize(r.tempDir)
	}
	return r.parseOrFail(path, data, err)
}
