// Render-gitops prints the objects that Flux or Argo CD would apply to one cluster, as input for `kith policy diff`.
//
//	render-gitops CHECKOUT PATH... [VARIABLE=VALUE...] [--skip=PATH...]
//
// It renders each PATH of the checkout, and then the paths that the resulting objects deploy. It runs kubectl and helm,
// and contacts no cluster. It exits with 2 if a path does not build. What it does not support, and each path that
// --skip names, becomes an object that `kith policy diff` lists as not compared.
//
// This is an example to use or adapt, and not a stable interface. See docs/policy/pull-requests.md.
package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

func main() {
	if err := run(os.Args[1:], os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "render-gitops:", err)
		os.Exit(2)
	}
}

// renderer collects the objects of one cluster.
type renderer struct {
	checkout, tempDir string
	variables         map[string]string
	objects           map[string]object // by object.key
	pending           []object          // the objects that have not been followed yet
	seen              map[string]bool   // the text of each object that was added
	skipped           []string          // the values of --skip
	references        []reference
	failures          []error
	lacksApplications bool // an ApplicationSet was not fully expanded
}

func run(args []string, out io.Writer) (err error) {
	r := renderer{variables: map[string]string{}, objects: map[string]object{}, seen: map[string]bool{}}
	var paths []string
	for _, arg := range args {
		if path, isSkip := strings.CutPrefix(arg, "--skip="); isSkip {
			r.skipped = append(r.skipped, path)
		} else if name, value, isVariable := strings.Cut(arg, "="); isVariable {
			r.variables[name] = value
		} else {
			paths = append(paths, arg)
		}
	}
	if len(paths) < 2 {
		return errors.New("usage: render-gitops CHECKOUT PATH... [VARIABLE=VALUE...] [--skip=PATH...]")
	}
	if r.checkout, err = filepath.Abs(paths[0]); err != nil {
		return err
	}
	if r.checkout, err = filepath.EvalSymlinks(r.checkout); err != nil {
		return err
	}
	if r.tempDir, err = os.MkdirTemp("", "render-gitops-"); err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(r.tempDir) }()
	for _, path := range paths[1:] {
		r.add(r.substituteArguments(r.render(path, source{})))
	}
	fromArguments := slices.Clone(r.pending)
	if len(r.pending)+len(r.failures) == 0 {
		return fmt.Errorf("found no objects in %s of %s", strings.Join(paths[1:], ", "), paths[0])
	}
	for len(r.pending) > 0 {
		// Another pending object may deploy the ConfigMap with an object's variables or values.
		i := max(0, slices.IndexFunc(r.pending, r.hasConfigMaps))
		next := r.pending[i]
		r.pending = slices.Delete(r.pending, i, i+1)
		r.add(r.follow(next))
	}
	r.checkReferences()
	r.checkNamespaces(fromArguments)
	if err := errors.Join(append(r.failures, r.addIgnoredSettings())...); err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(r.objects)) {
		if _, err := fmt.Fprint(out, "---\n", r.objects[key]); err != nil {
			return err
		}
	}
	return nil
}

// follow returns the objects that o deploys.
func (r *renderer) follow(o object) []object {
	switch o.groupKind() {
	case "kustomize.toolkit.fluxcd.io/Kustomization":
		return r.renderFluxKustomization(o)
	case "helm.toolkit.fluxcd.io/HelmRelease":
		return r.renderHelmRelease(o)
	case "argoproj.io/Application":
		return r.renderApplication(o)
	case "argoproj.io/ApplicationSet":
		return r.generateApplications(o)
	case "fluxcd.controlplane.io/ResourceSet":
		r.skip(o.key(), errors.New("the kind is not supported"))
	}
	return nil
}

// add stores objects. The last definition of an object applies, but a Namespace keeps the labels of all definitions.
func (r *renderer) add(objects []object) {
	for _, o := range objects {
		text := o.String()
		if r.seen[text] {
			continue
		}
		r.seen[text] = true
		switch earlier := r.objects[o.key()]; {
		case earlier == nil:
		case o.groupKind() == "v1/Namespace":
			labels := merged(earlier.child("metadata.labels"), o.child("metadata.labels"))
			for name, value := range earlier.child("metadata.labels") {
				if fmt.Sprint(value) != fmt.Sprint(labels[name]) {
					r.addPlaceholder("OverriddenDefinition", o.key(), fmt.Sprint(name, "=", value))
				}
			}
			o.child("metadata")["labels"] = map[string]any(labels)
		default:
			fmt.Fprintf(os.Stderr, "warning: %s has several definitions; the last one applies\n", o.key())
			r.addPlaceholder("OverriddenDefinition", o.key(), earlier.String())
		}
		r.objects[o.key()] = o
		r.pending = append(r.pending, o)
	}
}
