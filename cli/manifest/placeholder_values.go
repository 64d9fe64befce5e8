package manifest

import (
	"regexp"
	"slices"

	"go.yaml.in/yaml/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/policy/egress"
)

// placeholderPattern matches text that a deployment tool replaces: ${NAME}, $(NAME), $NAME, {{ name }} or <name>.
var placeholderPattern = regexp.MustCompile(`\$[{(]?[A-Za-z_]|\{\{.+\}\}|<.+>`)

// containsPlaceholder reports whether a key or value in node has a placeholder. node may be nil.
func containsPlaceholder(node *yaml.Node) bool {
	visited := map[*yaml.Node]bool{} // aliases can repeat a node any number of times
	var search func(*yaml.Node) bool
	search = func(n *yaml.Node) bool {
		if n = resolveAlias(n); visited[n] {
			return false
		}
		visited[n] = true
		return placeholderPattern.MatchString(n.Value) || slices.ContainsFunc(n.Content, search)
	}
	return node != nil && search(node)
}

// skipsValue reports whether a field's value is exempt from validation, because it is an allowed placeholder.
func (src sourceObject) skipsValue(field string) bool {
	if !src.allowsPlaceholders {
		return false
	}
	if field == "spec.nodeSelector" { // its errors do not name a single value
		return containsPlaceholder(valueAtKeys(src.node, "spec", "nodeSelector"))
	}
	_, value := closestField(src.node, field)
	return placeholderPattern.MatchString(resolveAlias(value).Value)
}

// withoutPlaceholders replaces the placeholders of an EgressGateway with values that fit any other field, so that
// egress.Parse reports only the remaining errors.
func withoutPlaceholders(spec egress.Spec, object *yaml.Node) egress.Spec {
	replace := func(field string, values []string, replacements ...string) []string {
		if !containsPlaceholder(valueAtKeys(object, "spec", field)) {
			return values
		}
		if len(values) == 0 { // the whole list is one placeholder
			return replacements
		}
		for i, value := range values {
			if placeholderPattern.MatchString(value) {
				values[i] = replacements[0]
			}
		}
		return append(values, replacements[1:]...)
	}
	spec.Destinations = replace("destinations", spec.Destinations, "0.0.0.0/0", "::/0")
	spec.Addresses = replace("addresses", spec.Addresses, "192.0.2.1", "2001:db8::1")
	spec.Nodes = replace("nodes", spec.Nodes, "node")
	spec.Except = replace("except", spec.Except, "0.0.0.0/32")
	spec.ProbeTargets = slices.DeleteFunc(spec.ProbeTargets, placeholderPattern.MatchString) // no target fits both IP families
	if containsPlaceholder(valueAtKeys(object, "spec", "subject")) {
		spec.Subject = egress.Subject{Namespaces: &metav1.LabelSelector{}}
	}
	return spec
}
