package repository

import (
	"bytes"
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/cli/internal/input"
	"github.com/kithnet/kith/internal/render"
	"github.com/kithnet/kith/policy/lint"
)

// destination says where Flux or Argo CD installs the directories that match a pattern.
type destination struct {
	pattern string // relative to the root of the repository
	render.Release
	// overrides is set for the targetNamespace of a Flux Kustomization. Other destinations only supply a missing
	// namespace.
	overrides bool
	// lacksNamespace means that the namespace is unset or a template, so that the destination only shows what is
	// deployed.
	lacksNamespace bool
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
	// Lint checks a path once. If Flux applies it to several namespaces, the objects keep their own.
	r.deployed = slices.Clone(r.destinations)
	r.destinations = slices.DeleteFunc(r.destinations, func(d destination) bool { return d.lacksNamespace })
	for i, d := range r.destinations {
		if slices.ContainsFunc(r.deployed, func(other destination) bool { return other.pattern == d.pattern && other.Namespace != d.Namespace }) {
			r.destinations[i].overrides = false
		}
	}
}

func destinationsOf(o object) (all []destination) {
	add := func(path *yaml.Node, name, namespace string) {
		isUnsetForChart, lacksNamespace := namespace == "" && o.Kind == "HelmRelease", false
		if strings.Contains(namespace, "basename") {
			namespace = directoryName
		} else if !namespaceName.MatchString(namespace) && !isUnsetForChart {
			lacksNamespace = true
		}
		if pattern := filepath.Clean(strings.TrimPrefix(path.Value, "/")); pattern != "." {
			all = append(all, destination{pattern, render.Release{Name: name, Namespace: namespace}, o.Kind == "Kustomization", lacksNamespace})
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
				name := render.FluxReleaseName(text("spec.releaseName"), text("spec.targetNamespace"), text("metadata.name"))
				add(path, name, cmp.Or(text("spec.targetNamespace"), text("metadata.namespace")))
			}
		}
	}
	return all
}

// destinationOf returns the first destination of a directory, or of its closest parent that has one.
func (r *repository) destinationOf(dir string) destination {
	if release, found := r.chartReleases[absolute(dir)]; found || len(r.destinations) == 0 {
		return destination{Release: release}
	}
	for names, up := pathElements(pathInCheckout(dir)), "."; len(names) > 0; names, up = names[:len(names)-1], filepath.Join(up, "..") {
		for _, d := range r.destinations {
			if matches, _ := filepath.Match(d.pattern, filepath.Join(names...)); !matches {
				continue
			}
			if d.Namespace == directoryName {
				d.Namespace = names[len(names)-1]
			}
			if d.Namespace == "" || namespaceName.MatchString(d.Namespace) {
				// Flux applies the subdirectories only of a path that has no kustomization.
				d.overrides = d.overrides && (up == "." || render.KustomizationIn(filepath.Join(absolute(dir), up)) == "")
				return d
			}
		}
	}
	return destination{}
}

// isDeployed reports whether Flux or Argo CD installs exactly this directory.
func (r *repository) isDeployed(dir string) bool {
	return slices.ContainsFunc(r.deployed, func(d destination) bool {
		matches, _ := filepath.Match(d.pattern, pathInCheckout(dir))
		return matches
	})
}

// HasTargetNamespace reports whether plain manifests have a Flux Kustomization for another namespace than its own.
func HasTargetNamespace(in lint.Input) bool {
	for target, generators := range in.PodGenerators {
		if slices.ContainsFunc(generators, func(g lint.PodGenerator) bool { return g.Kind == "Kustomization" && g.Namespace != target }) {
			return true
		}
	}
	return false
}

// overrideNamespaces applies Flux's targetNamespace to plain files, as the kustomization that Flux generates does.
func (r *repository) overrideNamespaces(files []*part) {
	byTarget, gaps := map[string][]*object{}, [][]gap{r.gaps}
	for _, file := range files {
		gaps = append(gaps, file.gaps)
		if d := r.destinationOf(filepath.Dir(file.path)); d.overrides {
			for i := range file.objects {
				byTarget[d.Namespace] = append(byTarget[d.Namespace], &file.objects[i])
			}
		}
	}
	for _, each := range gaps {
		for i, g := range each {
			if d := r.destinationOf(filepath.Dir(g.path)); d.overrides && len(g.policiesIn) > 0 {
				each[i].policiesIn = sortedSet(append(g.policiesIn, d.Namespace))
			}
		}
	}
	for target, objects := range byTarget {
		isMoved := map[objectKey]bool{}
		for _, o := range objects {
			if o.Kind == "Namespace" {
				o.key.name = target
				setField(child(o.Node, "metadata"), "name", target)
			} else if !o.isClusterScoped() {
				isMoved[o.key], o.key.namespace = true, target
				setField(child(o.Node, "metadata"), "namespace", target)
			}
		}
		for _, o := range objects {
			for _, to := range slices.Concat(nodesAt(o.Node, "subjects"), nodesAt(o.Node, "webhooks.clientConfig.service"), nodesAt(o.Node, "spec.service")) {
				key := objectKey{"", cmp.Or(textAt(to, "kind"), "Service"), textAt(to, "namespace"), textAt(to, "name")}
				if !isMoved[key] && cmp.Or(key.namespace, "default") == "default" {
					key.namespace = target // where newPart has put an object without a namespace
				}
				isAlwaysMoved := key.name == "default" || o.Kind == "APIService"
				if isMoved[key] || isAlwaysMoved {
					setField(to, "namespace", target)
				}
			}
		}
	}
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
