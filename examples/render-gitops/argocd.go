package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

func (r *renderer) renderApplication(o object) (out []object) {
	r.skipFields(o, o, "spec.sourceHydrator")
	if labels := o.get("spec.syncPolicy.managedNamespaceMetadata.labels"); labels != nil {
		metadata := map[string]any{"name": o.text("spec.destination.namespace"), "labels": labels}
		out = append(out, object{"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
	}
	sources := o.children("spec.sources")
	if len(sources) == 0 {
		sources = []object{o.child("spec.source")}
	}
	for _, from := range sources {
		r.skipFields(o, from, "plugin", "helm.fileParameters")
		dir, s := from.text("path"), r.applicationSource(o, from)
		switch {
		case from["chart"] != nil || strings.HasPrefix(from.text("repoURL"), "oci:"):
			r.addPlaceholder("HelmValues", o.text("metadata.name"), strings.Join(s.values, "\n"))
		case dir != "":
			objects := r.overlay(dir, r.render(dir, s), from.child("kustomize"))
			out = append(out, withDefaultNamespace(r.substitute(objects, r.variables), s.namespace)...)
		}
	}
	return out
}

func (r *renderer) applicationSource(o, from object) source {
	s := source{release: cmp.Or(from.text("helm.releaseName"), o.text("metadata.name")), namespace: o.text("spec.destination.namespace")}
	for _, file := range listOf[string](from.get("helm.valueFiles")) {
		if strings.HasPrefix(file, "$") || strings.HasPrefix(file, "/") {
			_, file, _ = strings.Cut(file, "/") // the rest starts at the repository's root
		} else {
			file = path.Join(from.text("path"), file)
		}
		s.values = append(s.values, r.readValues(file, from.child("helm")))
	}
	s.values = append(s.values, from.text("helm.values"), from.child("helm.valuesObject").String())
	for _, parameter := range from.children("helm.parameters") {
		s.helmFlags = append(s.helmFlags, "--set="+parameter.text("name")+"="+parameter.text("value"))
	}
	s.includes = func(file string) bool {
		if strings.Contains(file, "/") && from.get("directory.recurse") != true {
			return false
		}
		return matchesGlob(cmp.Or(from.text("directory.include"), "*"), file) && !matchesGlob(from.text("directory.exclude"), file)
	}
	return s
}

// matchesGlob evaluates a pattern in which * also matches a slash, and {a,b} lists alternatives.
func matchesGlob(pattern, name string) bool {
	syntax := strings.NewReplacer(`\*`, ".*", `\?`, ".", `\{`, "(", `\}`, ")", ",", "|", `\[!`, "[^", `\[`, "[", `\]`, "]")
	expression := syntax.Replace(regexp.QuoteMeta(pattern))
	matches, _ := regexp.MatchString("^(?:"+expression+")$", name) // an invalid pattern matches nothing
	return matches
}

var parameterPattern = regexp.MustCompile(`\{\{.*?\}\}`)

// generateApplications expands an ApplicationSet whose template has only plain parameters.
func (r *renderer) generateApplications(o object) (out []object) {
	application := object{"apiVersion": o["apiVersion"], "kind": "Application", "metadata": o.get("spec.template.metadata"), "spec": o.get("spec.template.spec")}
	template, _ := json.Marshal(application) // the values were decoded from JSON
	r.skipFields(o, o, "spec.templatePatch")
	for _, generator := range o.children("spec.generators") {
		r.skipFields(o, generator, "selector", "list.elementsYaml", "list.template", "git.template")
		all := append(generator.children("list.elements"), r.directoryParameters(generator.children("git.directories"))...)
		if len(all) == 0 {
			r.skip(o.key(), errors.New("a generator is empty, or is neither a list nor Git directories; add the generated paths as arguments"))
		}
		for _, parameters := range all {
			var err error
			text := parameterPattern.ReplaceAllFunc(template, func(reference []byte) []byte {
				name := strings.Trim(string(reference), "{} .-")
				value := cmp.Or(parameters[name], parameters.get(name))
				if value == nil {
					err = fmt.Errorf("%s is not a plain parameter; add the generated paths as arguments", reference)
				}
				quoted, _ := json.Marshal(fmt.Sprint(value)) // a string always has an encoding
				return quoted[1 : len(quoted)-1]
			})
			out = append(out, r.parseOrSkip(o.key(), text, err)...)
		}
	}
	return out
}

// directoryParameters returns the parameters of a Git directory generator, in both of Argo CD's template syntaxes.
func (r *renderer) directoryParameters(patterns []object) (all []object) {
	for _, pattern := range patterns {
		names, _ := filepath.Glob(r.inCheckout(pattern.text("path"))) // an invalid pattern matches nothing
		for _, name := range names {
			dir := strings.TrimPrefix(name, r.checkout+"/")
			excluded := slices.ContainsFunc(patterns, func(p object) bool {
				matches, _ := path.Match(p.text("path"), dir)
				return matches && p["exclude"] == true
			})
			if info, err := os.Stat(name); err != nil || !info.IsDir() || excluded {
				continue
			}
			base := path.Base(dir)
			parameters := object{"path": dir, "path.path": dir, "path.basename": base, "path.basenameNormalized": strings.ReplaceAll(strings.ToLower(base), "_", "-")}
			for i, segment := range strings.Split(dir, "/") {
				parameters[fmt.Sprintf("path[%d]", i)] = segment
				parameters[fmt.Sprint("index .path.segments ", i)] = segment
			}
			all = append(all, parameters)
		}
	}
	return all
}
