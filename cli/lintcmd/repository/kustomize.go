package repository

import (
	"cmp"
	"context"
	"errors"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/cli/internal/input"
	"github.com/kithnet/kith/internal/render"
)

const originAnnotation = "config.kubernetes.io/origin"

// output is the result of a renderer.
type output struct {
	data []byte
	err  error
}

// renderAll calls a renderer for each item, in parallel.
func renderAll[T any](items []T, run func(T) ([]byte, error)) []output {
	const maxPrograms = 8
	outputs := make([]output, len(items))
	var programs errgroup.Group
	programs.SetLimit(min(runtime.GOMAXPROCS(0), maxPrograms))
	for i, item := range items {
		programs.Go(func() error {
			outputs[i].data, outputs[i].err = run(item)
			return nil
		})
	}
	_ = programs.Wait() // the errors are in outputs
	return outputs
}

// addKustomizations renders the kustomizations that no other includes. In place of one that fails, it renders those
// that it includes. It returns the set of the files, by absolute path, that any kustomization names.
func (r *repository) addKustomizations(ctx context.Context, dirs []string) (used map[string]bool) {
	var all []*kustomization
	isScanned := map[string]bool{}
	for _, dir := range dirs {
		all, isScanned[absolute(dir)] = append(all, r.copyKustomization(dir)), true
	}
	all = withIncluded(all...)
	failures, isRendered := map[*kustomization]error{}, map[*kustomization]bool{}
	for next := roots(all, failures, isRendered); len(next) > 0; next = roots(all, failures, isRendered) {
		outputs := renderAll(next, func(k *kustomization) ([]byte, error) {
			if d := r.destinationOf(k.dir); d.overrides { // Flux edits the field too
				k.namespace, k.fields.Namespace = d.Namespace, d.Namespace
				k.save()
			}
			for _, included := range withIncluded(k) {
				if included.err != nil {
					return nil, included.err
				}
			}
			return r.runner.Kustomize(ctx, k.copyDir)
		})
		for i, k := range next {
			if outputs[i].err != nil {
				failures[k] = outputs[i].err
				continue
			}
			r.addRendered(k, outputs[i].data)
			for _, included := range withIncluded(k) {
				isRendered[included] = true
			}
		}
	}
	used = map[string]bool{}
	for _, k := range all {
		for _, name := range k.files {
			used[absolute(name)] = true
		}
		if !isRendered[k] {
			r.addUnrendered(k, failures[k])
		}
		// A base outside the scanned directories may have any other overlays.
		isOutside := !isScanned[absolute(k.dir)]
		isUncheckedEnvironment := !slices.Contains(r.summary.RenderedPaths, k.dir) && len(r.deployersOf(pathInCheckout(k.dir))) > 0
		if k.err != nil {
			r.markUsedElsewhere(k.mayInclude(all)...)
		} else if failures[k] != nil || isOutside || isUncheckedEnvironment {
			r.markUsedElsewhere(k)
		}
	}
	return used
}

// mayInclude returns k, which is unreadable, and what it may include: the known bases, and the paths in its text.
func (k *kustomization) mayInclude(all []*kustomization) (bases []*kustomization) {
	text, _ := input.ReadFile(k.file, input.MaxDocument) // k.err has the error
	for _, other := range all {
		path, _ := filepath.Rel(absolute(k.dir), absolute(other.dir)) // both paths are absolute
		if bases = append(bases, other.includes...); other == k || strings.Contains(string(text), filepath.ToSlash(path)) {
			bases = append(bases, other)
		}
	}
	return bases
}

// markUsedElsewhere keeps edits out of the kustomizations, and of those that they include.
func (r *repository) markUsedElsewhere(start ...*kustomization) {
	for _, k := range withIncluded(start...) {
		for _, name := range append([]string{k.dir}, k.files...) {
			r.isUsedElsewhere[absolute(name)] = true
		}
	}
}

// roots returns the kustomizations to render next: those that are included only by kustomizations that failed.
func roots(all []*kustomization, failures map[*kustomization]error, isRendered map[*kustomization]bool) []*kustomization {
	isIncluded := map[*kustomization]bool{}
	for _, k := range all {
		for _, included := range k.includes {
			isIncluded[included] = isIncluded[included] || failures[k] == nil
		}
	}
	return slices.DeleteFunc(slices.Clone(all), func(k *kustomization) bool {
		return k.isComponent || isIncluded[k] || isRendered[k] || failures[k] != nil
	})
}

// withIncluded returns the kustomizations, and those that they include at any depth, each once.
func withIncluded(start ...*kustomization) (all []*kustomization) {
	seen := map[*kustomization]bool{}
	for queue := slices.Clone(start); len(queue) > 0; queue = queue[1:] {
		if k := queue[0]; !seen[k] {
			seen[k] = true
			all, queue = append(all, k), append(queue, k.includes...)
		}
	}
	return all
}

func (r *repository) addUnrendered(k *kustomization, err error) {
	unset := cmp.Or(k.namespace, r.destinationOf(k.dir).Namespace, r.source.Namespace)
	if k.isComponent {
		unset = cmp.Or(k.namespace, allNamespaces) // Flux and Argo CD can add it to any kustomization
	}
	g := gapOfFiles(k.files, fallbackNamespaces{unset, allNamespaces})
	var objects []object
	for _, name := range k.manifests {
		data, _ := input.ReadFile(name, input.MaxManifests) // the copy was made from it
		parsed, _ := r.parseFile(name, data, unset)
		objects = append(objects, parsed...)
	}
	mayBeAddedByDeployer := k.isComponent && len(r.destinations) > 0
	if !mayBeAddedByDeployer && r.isUnlistedPolicySet(k, objects) {
		r.addUnlisted(k.dir, objects)
		return
	}
	// The kustomization would also move the policies of its bases into its namespace.
	for _, each := range withIncluded(k) {
		own := gapOfFiles(each.files, fallbackNamespaces{cmp.Or(each.namespace, r.source.Namespace), allNamespaces})
		if k.namespace != "" && own.hasPolicies && !slices.Contains(own.policiesIn, k.namespace) {
			g.policiesIn = append(g.policiesIn, k.namespace)
		}
	}
	reason := "kustomizations that do not render (kubectl kustomize DIR says why)"
	switch {
	case err == nil && k.isComponent && !g.isRelevant():
		return
	case err == nil && k.isComponent:
		reason = "Components that no rendered kustomization includes"
	case errors.Is(err, exec.ErrNotFound):
		reason = "kustomizations (install kubectl or kustomize to render them)"
	case errors.Is(err, render.ErrTimeout) || errors.Is(err, render.ErrTooLarge):
		reason = "kustomizations that take too long or are too large"
	}
	r.gaps = append(r.gaps, g.withReason(reason, k.dir))
}

// addRendered adds the part for a kustomization's output.
func (r *repository) addRendered(root *kustomization, data []byte) {
	included := withIncluded(root)
	namespace := cmp.Or(r.destinationOf(root.dir).Namespace, r.source.Namespace)
	objects, err := parseObjects(root.file, data)
	originals := map[string][]object{}
	for i := range objects {
		moveToOrigin(&objects[i], included, originals)
	}
	if r.isUnlistedPolicySet(root, objects) {
		r.addUnlisted(root.dir, objects)
		return
	}
	p := r.newPart(root.dir, objects, namespace)
	if err != nil {
		g, _ := gapOfValidationErrors(data, err, fallbackNamespaces{namespace, allNamespaces}) // their lines are those of the output
		p.gaps = append(p.gaps, g.withReason("templates or encrypted objects in kustomizations", root.dir))
	}
	for _, k := range included {
		namespaces := p.namespaces()
		if own := cmp.Or(root.namespace, k.namespace); own != "" || len(namespaces) == 0 {
			namespaces = []string{cmp.Or(own, namespace)}
		}
		for _, g := range k.omissions {
			if slices.Contains(g.podsIn, inheritedNamespace) {
				g.podsIn = namespaces
			}
			if slices.Contains(g.policiesIn, inheritedNamespace) {
				g.policiesIn = namespaces
			}
			g.hasPolicies = g.hasPolicies || k.patchesPolicies
			p.gaps = append(p.gaps, g)
		}
	}
	r.addPart(p)
}

// addPart adds a part that was rendered.
func (r *repository) addPart(p *part) {
	r.summary.RenderedPaths = append(r.summary.RenderedPaths, p.path)
	if len(p.objects) == 0 {
		r.gaps = append(r.gaps, p.gaps...)
		return
	}
	r.parts = append(r.parts, p)
}

// moveToOrigin gives a rendered object the location that kustomize's annotation leads to, or else that of the first
// kustomization. originals caches the objects of source files.
func moveToOrigin(o *object, included []*kustomization, originals map[string][]object) {
	var origin struct {
		Path         string `yaml:"path"`
		ConfiguredIn string `yaml:"configuredIn"`
	}
	annotations := child(child(o.Node, "metadata"), "annotations")
	if text := child(annotations, originAnnotation); text != nil {
		_ = yaml.Unmarshal([]byte(text.Value), &origin) // without a path, the object belongs to the kustomization
		removeField(annotations, originAnnotation)
	}
	file, path := included[0].file, filepath.Join(included[0].copyDir, cmp.Or(origin.Path, origin.ConfiguredIn))
	for _, k := range included {
		if k.copyDir == filepath.Dir(path) {
			file = cmp.Or(k.sources[filepath.Base(path)], file)
		}
	}
	if _, isCached := originals[file]; !isCached {
		data, _ := input.ReadFile(file, input.MaxManifests) // without objects, the line is 1
		originals[file], _ = parseObjects(file, data)
	}
	// A kustomization can add a prefix and a suffix to the name.
	var best *object
	for _, each := range originals[file] {
		if each.Kind == o.Kind && strings.Contains(o.key.name, each.key.name) && (best == nil || each.isCloserTo(*o, *best)) {
			best = &each
		}
	}
	if best == nil {
		o.moveTo(file, nil, 1)
		return
	}
	o.moveTo(file, best.Node, 1)
	o.LineOffset = best.LineOffset
}

// isCloserTo reports whether o is more likely than other to be the original of a rendered object.
func (o object) isCloserTo(rendered, other object) bool {
	if o.key.name == other.key.name {
		return o.key.namespace == rendered.key.namespace
	}
	return len(o.key.name) > len(other.key.name)
}
