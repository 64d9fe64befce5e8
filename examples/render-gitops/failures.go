package main

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
)

// reference is a path that an object names in a repository, which may be another one than the checkout.
type reference struct{ repository, path string }

// isSkipped reports whether --skip covers a location in the checkout.
func (r *renderer) isSkipped(location string) bool {
	return slices.ContainsFunc(r.skipped, func(path string) bool { return strings.HasPrefix(location+"/", r.inCheckout(path)+"/") })
}

// parseOrFail returns the objects in data. err is the error of the step that produced data. An error fails the run,
// because the other version may build, and the comparison would then take the path's objects for added or deleted.
func (r *renderer) parseOrFail(path string, data []byte, err error) (objects []object) {
	if err == nil {
		objects, err = parseObjects(data)
	}
	if err != nil {
		r.fail(path, err)
	}
	return objects
}

func (r *renderer) fail(path string, err error) {
	r.failures = append(r.failures, fmt.Errorf("render %s: %w\nTo compare the rest, add --skip=%s for both versions", path, err, path))
}

// checkReferences fails the run for a missing path if the checkout has other paths of the same repository.
func (r *renderer) checkReferences() {
	isCheckout := map[string]bool{}
	for _, ref := range r.references {
		if location := r.inCheckout(ref.path); location != r.checkout && hasFile(location, ".") { // every repository has a root
			isCheckout[ref.repository] = true
		}
	}
	for _, ref := range r.references {
		if strings.Contains(ref.path, "${") {
			continue // the variable may come from a Secret
		}
		if location := r.inCheckout(ref.path); isCheckout[ref.repository] && !hasFile(location, ".") && !r.isSkipped(location) {
			r.fail(ref.path, errors.New("the path does not exist"))
		}
	}
}

// checkNamespaces fails the run if the arguments have a policy or workload whose namespace a missing Application may
// set. Kith would put all such objects into one namespace, where one team's policy can hide a change to another's.
func (r *renderer) checkNamespaces(fromArguments []object) {
	i := slices.IndexFunc(fromArguments, func(o object) bool {
		needsNamespace := slices.Contains([]string{"NetworkPolicy", "Pod", "CronJob"}, o.text("kind")) || o.get("spec.template.spec.containers") != nil
		return needsNamespace && o.text("metadata.namespace") == ""
	})
	if i >= 0 && r.lacksApplications {
		r.failures = append(r.failures, fmt.Errorf("the namespace of %s is unknown: pass the Application or ApplicationSet that deploys it, instead of its path", fromArguments[i].key()))
	}
}

// addPlaceholder adds an object that `kith policy diff` lists as not compared if content differs between the versions.
func (r *renderer) addPlaceholder(kind, name, content string) {
	digest := fmt.Sprintf("%x", sha256.Sum256([]byte(content)))
	r.objects[kind+name+digest] = object{"apiVersion": "render-gitops.example/v1", "kind": kind, "metadata": object{"name": name}, "digest": digest}
}

// skipFields reports each of the unsupported fields that is set in a part of o.
func (r *renderer) skipFields(o, part object, fields ...string) {
	for _, field := range fields {
		if part.get(field) != nil {
			r.skip(field+" of "+o.key(), errors.New("the field is not supported"))
		}
	}
}

// skip reports something that could not be rendered. It may have changed, so its placeholder differs in every run.
func (r *renderer) skip(name string, err error) {
	fmt.Fprintf(os.Stderr, "warning: %s is not rendered: %v\n", name, err)
	r.addPlaceholder("UnrenderedSource", name, r.tempDir)
}
