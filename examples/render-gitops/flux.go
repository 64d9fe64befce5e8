package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/kithnet/kith/internal/render"
)

func (r *renderer) renderFluxKustomization(o object) []object {
	path := r.sourcePath(o)
	if r.inCheckout(path) == r.checkout && o.text("spec.sourceRef.name") != "flux-system" {
		r.skip(o.key(), errors.New("its source is probably another repository"))
		return nil
	}
	repository := cmp.Or(o.text("spec.sourceRef.namespace"), o.text("metadata.namespace")) + "/" + o.text("spec.sourceRef.name")
	r.references = append(r.references, reference{o.text("spec.sourceRef.kind") + " " + repository, path})
	settings := merged(o.child("spec"), object{"namespace": o.get("spec.targetNamespace"), "commonAnnotations": o.get("spec.commonMetadata.annotations")})
	if labels := o.child("spec.commonMetadata.labels"); labels != nil {
		settings["labels"] = []any{object{"pairs": labels}}
	}
	objects := r.renderWithSettings(path, source{}, settings)
	// Without variables, Flux does not even apply defaults.
	hasVariables := len(o.child("spec.postBuild.substitute"))+len(o.children("spec.postBuild.substituteFrom")) > 0
	if !hasVariables && o.text("spec.postBuild.substituteStrategy") != "Always" {
		return objects
	}
	return r.substitute(objects, r.variablesOf(o))
}

// sourcePath returns the path of a Flux Kustomization in the checkout. It reverses the copying of an ArtifactGenerator.
func (r *renderer) sourcePath(o object) string {
	path := o.text("spec.path")
	if o.text("spec.sourceRef.kind") != "ExternalArtifact" {
		return path
	}
	for _, key := range slices.Sorted(maps.Keys(r.objects)) {
		for _, artifact := range r.objects[key].children("spec.artifacts") {
			for _, step := range artifact.children("copy") {
				rest, inside := strings.CutPrefix(filepath.Join("@artifact", path)+"/", filepath.Clean(step.text("to"))+"/")
				if inside && artifact.text("name") == o.text("spec.sourceRef.name") {
					_, from, _ := strings.Cut(strings.TrimSuffix(step.text("from"), "**"), "/")
					return filepath.Join(from, rest)
				}
			}
		}
	}
	return path
}

// configMapData returns the data of the ConfigMap to which o refers, or nil.
func (r *renderer) configMapData(o, reference object) object {
	if reference.text("kind") != "ConfigMap" {
		return nil
	}
	return r.objects["v1/ConfigMap "+o.text("metadata.namespace")+"/"+reference.text("name")].child("data")
}

// hasConfigMaps reports whether the ConfigMaps with o's variables or Helm values have been rendered.
func (r *renderer) hasConfigMaps(o object) bool {
	references := append(o.children("spec.postBuild.substituteFrom"), o.children("spec.valuesFrom")...)
	return !slices.ContainsFunc(references, func(reference object) bool {
		return reference.text("kind") == "ConfigMap" && r.configMapData(o, reference) == nil
	})
}

// variablesOf returns the variables of a Flux Kustomization.
func (r *renderer) variablesOf(o object) map[string]string {
	values := object{}
	for _, reference := range o.children("spec.postBuild.substituteFrom") {
		maps.Copy(values, r.configMapData(o, reference))
	}
	maps.Copy(values, o.child("spec.postBuild.substitute"))
	variables := maps.Clone(r.variables)
	for name, value := range values {
		variables[name] = fmt.Sprint(value)
	}
	return variables
}

// variablePattern matches ${name} and ${name:=default}, and their escaped form with $$.
var variablePattern = regexp.MustCompile(`\$?\$\{(\w+)(:?[=-]([^{}]*))?\}`)

// substitute replaces variables. It keeps an unknown one, so that Kith reports it if it matters.
func (r *renderer) substitute(objects []object, variables map[string]string) (out []object) {
	const optOut = "kustomize.toolkit.fluxcd.io/substitute"
	for _, o := range objects {
		if o.child("metadata.annotations")[optOut] == "disabled" || o.child("metadata.labels")[optOut] == "disabled" {
			out = append(out, o)
			continue
		}
		text := variablePattern.ReplaceAllStringFunc(o.String(), func(reference string) string {
			parts := variablePattern.FindStringSubmatch(reference)
			switch value, known := variables[parts[1]]; {
			case strings.HasPrefix(reference, "$$"):
				return reference[1:]
			case known || parts[2] != "":
				return cmp.Or(value, parts[3])
			}
			return reference
		})
		out = append(out, r.parseOrSkip(o.key(), []byte(text), nil)...)
	}
	return out
}

// substituteArguments replaces only ${NAME} for the variables on the command line, in objects that Flux does not
// deploy.
func (r *renderer) substituteArguments(objects []object) (out []object) {
	var pairs []string
	for name, value := range r.variables {
		pairs = append(pairs, "$${"+name+"}", "$${"+name+"}", "${"+name+"}", value)
	}
	for _, o := range objects {
		out = append(out, r.parseOrSkip(o.key(), []byte(strings.NewReplacer(pairs...).Replace(o.String())), nil)...)
	}
	return out
}

// renderHelmRelease renders a chart that is in the checkout. Kith lists the changes to other releases.
func (r *renderer) renderHelmRelease(o object) []object {
	if o.text("spec.chartRef.kind") != "OCIRepository" {
		r.skipFields(o, o, "spec.chartRef") // the other kinds may lead to a chart in the checkout
	}
	chart := o.child("spec.chart.spec")
	path := chart.text("chart")
	if chart.text("sourceRef.kind") != "GitRepository" || !hasFile(r.inCheckout(path), "Chart.yaml") {
		return nil
	}
	target := o.text("spec.targetNamespace")
	s := source{
		release:   render.FluxReleaseName(o.text("spec.releaseName"), target, o.text("metadata.name")),
		namespace: cmp.Or(target, o.text("metadata.namespace")),
	}
	for _, file := range listOf[string](chart["valuesFiles"]) {
		s.values = append(s.values, r.readValues(file, chart))
	}
	for _, reference := range o.children("spec.valuesFrom") {
		values, found := r.configMapData(o, reference)[cmp.Or(reference.text("valuesKey"), "values.yaml")].(string)
		if !found || reference["targetPath"] != nil {
			r.skip("valuesFrom of "+o.key(), errors.New("only a rendered ConfigMap without a targetPath is supported"))
			continue
		}
		s.values = append(s.values, values)
	}
	s.values = append(s.values, o.child("spec.values").String())
	objects := r.render(path, s)
	for _, step := range o.children("spec.postRenderers") {
		objects = r.overlay(path, objects, step.child("kustomize"))
	}
	return withDefaultNamespace(objects, s.namespace)
}
