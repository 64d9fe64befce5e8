package repository

import (
	"bytes"
	"cmp"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/cli/internal/input"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/internal/render"
)

// destination says where Flux or Argo CD installs the directories that match a pattern.
type destination struct {
	pattern  string   // relative to the root of the repository
	excluded []string // the patterns of an ApplicationSet's exceptions
	render.Release
	// overrides is set for the targetNamespace of a Flux Kustomization. Other destinations only supply a missing
	// namespace.
	overrides bool
	// lacksNamespace means that the namespace is unknown or the path is a template, so that the destination only shows
	// what is deployed.
	lacksNamespace bool
	// appliesFiles means that Argo CD applies the files, even if they belong to a kustomization.
	appliesFiles bool
	// isShallow means that Argo CD ignores the subdirectories of a directory without a kustomization.
	isShallow bool
}

var (
	templateText = regexp.MustCompile(`\{\{.*?\}\}|\$\{.*?\}`)
	// pathParameter matches a parameter of an ApplicationSet for a directory's name, or for the element of its path with
	// the captured index.
	pathParameter = regexp.MustCompile(`\{\{[^}]*path(?:\.basename|\[(\d+)\]|\.segments (\d+))[^}]*\}\}`)
)

// fillPathParameters returns the namespace that a template gives the directory with these path elements. It omits other
// parameters, so that each directory still has a namespace of its own.
func fillPathParameters(template string, names []string) string {
	filled := pathParameter.ReplaceAllStringFunc(template, func(parameter string) string {
		match := pathParameter.FindStringSubmatch(parameter)
		if i, err := strconv.Atoi(match[1] + match[2]); err == nil && i < len(names) {
			return names[i]
		}
		return names[len(names)-1]
	})
	filled = strings.ToLower(templateText.ReplaceAllString(filled, ""))
	return strings.Trim(strings.NewReplacer("_", "-", ".", "-").Replace(filled), "-") // as basenameNormalized does
}

// fillListParameters fills in the parameters that an element of an ApplicationSet's list defines.
func fillListParameters(template string, element *yaml.Node) string {
	return templateText.ReplaceAllStringFunc(template, func(parameter string) string {
		return cmp.Or(textAt(element, strings.Trim(parameter, "{}. ")), parameter)
	})
}

// findDestinations collects r.destinations and r.wildcards from the objects of Flux and Argo CD in the files.
func (r *repository) findDestinations(files []string) {
	r.destinations = map[string][]destination{}
	for _, name := range files {
		data, _ := input.ReadFile(name, input.MaxDocument) // addPlainFiles or kustomize reports the error
		if bytes.Contains(data, []byte("argoproj.io/")) || bytes.Contains(data, []byte("toolkit.fluxcd.io/")) {
			objects, _ := parseObjects(name, data)
			for _, o := range objects {
				for _, d := range destinationsOf(o) {
					if r.destinations[d.pattern] == nil && strings.ContainsAny(d.pattern, "*?[") {
						r.wildcards = append(r.wildcards, d.pattern)
					}
					r.destinations[d.pattern] = append(r.destinations[d.pattern], d)
				}
			}
		}
	}
	// If Flux applies a path to several namespaces, the objects keep their own.
	for _, all := range r.destinations {
		for i, d := range all {
			all[i].overrides = d.overrides && !slices.ContainsFunc(all, func(other destination) bool { return other.Namespace != d.Namespace })
		}
	}
}

func destinationsOf(o object) (all []destination) {
	d := destination{overrides: o.Kind == "Kustomization"}
	add := func(path, name, namespace string) {
		isUnsetForChart := namespace == "" && o.Kind == "HelmRelease"
		isKnown := namespaceName.MatchString(namespace) || pathParameter.MatchString(namespace) || isUnsetForChart
		isTemplate := templateText.MatchString(path)
		d.pattern = filepath.Clean(strings.TrimPrefix(templateText.ReplaceAllString(path, "*"), "/"))
		d.Release, d.lacksNamespace = render.Release{Name: name, Namespace: namespace}, !isKnown || isTemplate
		if d.pattern != "." && (!isTemplate || d.pattern != "*") {
			all = append(all, d)
		}
	}
	text := func(path string) string { return textAt(o.Node, path) }
	switch o.Kind {
	case "Application":
		for _, source := range slices.Concat(nodesAt(o.Node, "spec.source"), nodesAt(o.Node, "spec.sources")) {
			isRecursive := textAt(source, "directory.recurse") == "true"
			d.appliesFiles = isRecursive || textAt(source, "directory.include")+textAt(source, "directory.exclude") != ""
			d.isShallow = !isRecursive && child(source, "plugin") == nil
			add(textAt(source, "path"), cmp.Or(textAt(source, "helm.releaseName"), text("metadata.name")), text("spec.destination.namespace"))
		}
	case "ApplicationSet":
		namespace := text("spec.template.spec.destination.namespace")
		sources := slices.Concat(nodesAt(o.Node, "spec.template.spec.source"), nodesAt(o.Node, "spec.template.spec.sources"))
		for _, element := range nodesAt(o.Node, "spec.generators.list.elements") {
			for _, source := range sources {
				add(fillListParameters(textAt(source, "path"), element), "", fillListParameters(namespace, element))
			}
		}
		directories := slices.Concat(nodesAt(o.Node, "spec.generators.git.directories"), nodesAt(o.Node, "spec.generators.matrix.generators.git.directories"))
		for _, entry := range directories {
			if textAt(entry, "exclude") == "true" {
				d.excluded = append(d.excluded, filepath.Clean(textAt(entry, "path")))
			}
		}
		for _, entry := range slices.Concat(directories, sources) {
			add(textAt(entry, "path"), "", namespace)
		}
	case "Kustomization":
		add(text("spec.path"), "", text("spec.targetNamespace"))
	case "HelmRelease":
		if path := text("spec.chart.spec.chart"); strings.Contains(path, "/") { // otherwise it names a chart in a Helm repository
			name := render.FluxReleaseName(text("spec.releaseName"), text("spec.targetNamespace"), text("metadata.name"))
			add(path, name, cmp.Or(text("spec.targetNamespace"), text("metadata.namespace")))
		}
	}
	return all
}

func (r *repository) destinationOf(dir string) destination { return r.destinationsAt(dir)[0] }

// destinationsAt returns the destinations of a directory, or of its closest parent that has any, or else an empty one.
func (r *repository) destinationsAt(dir string) (all []destination) {
	if release, found := r.chartReleases[absolute(dir)]; found || len(r.destinations) == 0 {
		return []destination{{Release: release}}
	}
	for names, up := pathElements(pathInCheckout(dir)), "."; len(names) > 0 && all == nil; names, up = names[:len(names)-1], filepath.Join(up, "..") {
		for _, d := range r.deployersOf(filepath.Join(names...)) {
			isPlainParent := up != "." && render.KustomizationIn(filepath.Join(absolute(dir), up)) == ""
			if d.lacksNamespace || d.isShallow && isPlainParent {
				continue
			}
			if d.Namespace = fillPathParameters(d.Namespace, names); d.Namespace == "" || namespaceName.MatchString(d.Namespace) {
				// Flux applies the subdirectories only of a path that has no kustomization.
				d.overrides = d.overrides && (up == "." || isPlainParent)
				all = append(all, d)
			}
		}
	}
	if all == nil {
		return []destination{{}}
	}
	return all
}

// namespacesOf returns each namespace that gets the plain manifests of a directory which name none.
func (r *repository) namespacesOf(dir string) (all []string) {
	for _, d := range r.destinationsAt(dir) {
		all = append(all, cmp.Or(d.Namespace, r.source.Namespace))
	}
	return sortedSet(all)
}

// deployersOf returns the destinations of exactly this directory, including those without a namespace. dir is a result
// of pathInCheckout.
func (r *repository) deployersOf(dir string) []destination {
	matches := func(pattern string) bool {
		isMatch, _ := filepath.Match(pattern, dir) // an invalid pattern matches nothing
		return isMatch
	}
	all := slices.Clone(r.destinations[dir])
	for _, pattern := range r.wildcards {
		if matches(pattern) {
			all = append(all, r.destinations[pattern]...)
		}
	}
	return slices.DeleteFunc(all, func(d destination) bool { return slices.ContainsFunc(d.excluded, matches) })
}

// HasDestinations reports whether Flux or Argo CD gives a namespace to any file of a source.
func HasDestinations(s manifest.Source) bool {
	var r repository
	found, _ := r.scan(s.Paths) // reading the source reports the error
	return slices.ContainsFunc(found.files, func(name string) bool { return r.destinationOf(filepath.Dir(name)).Namespace != "" })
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
