package repository

import (
	"bytes"
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/cmd/kith/internal/input"
	"github.com/kithnet/kith/internal/render"
)

// destination says where Flux or Argo CD installs the directories that match a pattern.
type destination struct {
	pattern string // relative to the root of the repository
	render.Release
}

// directoryName is the namespace of a destination that names each namespace after its directory.
const directoryName = "*"

// findDestinations collects r.destinations from the objects of Flux and Argo CD in the files.
func (r *repository) findDestinations(files []string) {
	for _, name := range files {
		data, _ := input.ReadFile(name, input.MaxDocument) // addPlainFiles or kustomize reports the error
		if bytes.Contains(data, []byte("argoproj.io/")) || bytes.Contains(data, []byte("toolkit.fluxcd.io/")) {
			objects, _ := parseObjects(name, data)
			for _, o := range objects {
				r.destinations = append(r.destinations, destinationsOf(o)...)
			}
		}
	}
}

func destinationsOf(o object) (all []destination) {
	add := func(path *yaml.Node, name, namespace string) {
		if strings.Contains(namespace, "basename") {
			namespace = directoryName
		} else if !namespaceName.MatchString(namespace) {
			return
		}
		if pattern := filepath.Clean(strings.TrimPrefix(path.Value, "/")); pattern != "." {
			all = append(all, destination{pattern, render.Release{Name: name, Namespace: namespace}})
		}
	}
	text := func(path string) string { return textAt(o.Node, path) }
	switch o.Kind {
	case "Application":
		for _, source := range slices.Concat(nodesAt(o.Node, "spec.source"), nodesAt(o.Node, "spec.sources")) {
			for _, path := range nodesAt(source, "path") {
				add(path, cmp.Or(textAt(source, "helm.releaseName"), text("metadata.name")), text("spec.destination.namespace"))
			}
		}
	case "ApplicationSet":
		for _, path := range slices.Concat(nodesAt(o.Node, "spec.generators.git.directories.path"), nodesAt(o.Node, "spec.template.spec.source.path")) {
			add(path, "", text("spec.template.spec.destination.namespace"))
		}
	case "Kustomization":
		for _, path := range nodesAt(o.Node, "spec.path") {
			add(path, "", text("spec.targetNamespace"))
		}
	case "HelmRelease":
		for _, path := range nodesAt(o.Node, "spec.chart.spec.chart") {
			if strings.Contains(path.Value, "/") { // otherwise it is the name of a chart in a Helm repository
				add(path, cmp.Or(text("spec.releaseName"), text("metadata.name")), cmp.Or(text("spec.targetNamespace"), text("metadata.namespace")))
			}
		}
	}
	return all
}

// destinationOf returns the first destination of a directory, or of its closest parent that has one.
func (r *repository) destinationOf(dir string) render.Release {
	if release, found := r.chartReleases[absolute(dir)]; found || len(r.destinations) == 0 {
		return release
	}
	for names := elements(pathInCheckout(dir)); len(names) > 0; names = names[:len(names)-1] {
		for _, d := range r.destinations {
			if matches, _ := filepath.Match(d.pattern, filepath.Join(names...)); !matches {
				continue
			}
			if d.Namespace == directoryName {
				d.Namespace = names[len(names)-1]
			}
			if namespaceName.MatchString(d.Namespace) {
				return d.Release
			}
		}
	}
	return render.Release{}
}

// pathInCheckout returns the path of a directory below the root of its git checkout, or else as it is given.
func pathInCheckout(dir string) string {
	full := absolute(dir)
	for root := full; root != filepath.Dir(root); root = filepath.Dir(root) {
		if _, err := os.Stat(filepath.Join(root, ".git")); err == nil {
			relative, _ := filepath.Rel(root, full) // both paths are absolute
			return relative
		}
	}
	return dir
}
