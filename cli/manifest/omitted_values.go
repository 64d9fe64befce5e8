package manifest

import (
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const nullLabelProblem = `has no value, so the selector may match more than intended: set one, or write "" for an empty value`

// nullSelectorFields returns the paths of the null labels in an object's spec, and of the null fields matchLabels and
// matchExpressions. A template renders an unset value as null, and most clients then drop the field.
func nullSelectorFields(object *yaml.Node) (labels, lists []string) {
	visited := map[*yaml.Node]bool{} // aliases can repeat a node any number of times
	var walk func(path string, node *yaml.Node)
	walk = func(path string, node *yaml.Node) {
		if node = resolveAlias(node); visited[node] {
			return
		}
		visited[node] = true
		for i, child := range node.Content {
			if node.Kind == yaml.SequenceNode {
				walk(fmt.Sprintf("%s[%d]", path, i), child)
			} else if i%2 == 1 {
				switch key := resolveAlias(node.Content[i-1]).Value; {
				case resolveAlias(child).Tag != "!!null":
					walk(path+"."+key, child)
				case strings.HasSuffix(path, ".matchLabels"):
					labels = append(labels, path+"."+key)
				case key == "matchLabels" || key == "matchExpressions":
					lists = append(lists, path+"."+key)
				}
			}
		}
	}
	if spec := valueAtKeys(object, "spec"); spec != nil {
		walk("spec", spec)
	}
	return labels, lists
}

// rejectNullSelectorFields reports the result of nullSelectorFields, except for the fields that have an error at or
// after index since of d.validationErrors.
func (d *objectDecoder) rejectNullSelectorFields(src sourceObject, since int) {
	labels, lists := nullSelectorFields(src.node)
	for _, field := range labels {
		d.addFieldError(src, field, nullLabelProblem)
	}
	for _, field := range lists {
		if !d.alreadyReported(field, since) {
			d.addFieldError(src, field, "has no value: set one, or remove the field")
		}
	}
}

// rejectExplicitInSpec reports whether the fields explicit or matchAll are misplaced, and records an error if so.
func (d *objectDecoder) rejectExplicitInSpec(src sourceObject, kind string) (misplaced bool) {
	src.name = kindAndName(src.node, kind)
	for _, field := range []string{"explicit", "matchAll"} {
		if valueAtKeys(src.node, "spec", field) != nil && !d.readsOldVersion { // the API server prunes it
			d.addFieldError(src, "spec."+field, "belongs beside spec, at the top level of the object")
			misplaced = true
		}
	}
	return misplaced
}

// explicitRules applies an object's fields explicit and matchAll as the CRDs do.
type explicitRules struct {
	decoder  *objectDecoder
	at       sourceObject
	explicit bool
	matchAll []string
}

func (e explicitRules) checkMatchAll(valid ...string) {
	for i, value := range e.matchAll {
		if !slices.Contains(valid, value) {
			e.decoder.addFieldError(e.at, fmt.Sprintf("matchAll[%d]", i), fmt.Sprintf("is %.64q: use %s", value, strings.Join(valid, " or ")))
		}
	}
}

// matchesAll reports a field that matches all nodes, ports, namespaces or pods, unless the object allows that.
func (e explicitRules) matchesAll(field, what string) {
	if e.explicit && !slices.Contains(e.matchAll, what) {
		e.decoder.addFieldError(e.at, field, fmt.Sprintf("matches all %[1]s, and explicit is set: name some, or add %[1]s to matchAll", what))
	}
}

func (e explicitRules) checkSelector(field, what string, s metav1.LabelSelector) {
	if len(s.MatchLabels)+len(s.MatchExpressions) == 0 {
		e.matchesAll(field, what)
	}
}

func (e explicitRules) checkFirewall(f NodeFirewall) {
	e.checkMatchAll("nodes", "ports")
	if f.Selector.Empty() {
		e.matchesAll("spec.nodeSelector", "nodes")
	}
	for _, rule := range f.Rules {
		field := fmt.Sprintf("spec.ingress[%d]", rule.Index)
		if rule.Ports == nil {
			e.matchesAll(field, "ports")
		}
		if rule.From == nil && e.explicit {
			e.decoder.addFieldError(e.at, field, `omits from, and explicit is set: list the clients, or write [0.0.0.0/0, "::/0"]`)
		}
	}
}
