package manifest

import (
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/policy/lint"
)

// podGenerators returns a custom resource as a lint.PodGenerator, unless it only configures something else.
func (o lintObject) podGenerators(group string) []lint.PodGenerator {
	node := o.at.node
	if len(nodesAt(node, lint.InstallerFields()...)) > 0 {
		return []lint.PodGenerator{{Object: o.Object, IsInstaller: true}}
	}
	hasSuffix := slices.ContainsFunc(lint.ConfigurationKindSuffixes(), func(word string) bool { return strings.HasSuffix(o.Kind, word) })
	const commonFields = 3 // apiVersion, kind and metadata
	hasSettingsWithoutSpec := valueAtKeys(node, "spec") == nil && len(node.Content)/2 > commonFields
	isConfiguration := hasSuffix || hasSettingsWithoutSpec || len(nodesAt(node, lint.RouteAndAutoscalerFields()...)) > 0
	if isConfiguration && !hasContainers(node) {
		return nil
	}
	// An operator labels its pods with the resource's name or kind, with its own name, and with labels from the spec.
	substrings := append(labelValuesBelow(valueAtKeys(node, "spec")), o.Name, o.Kind)
	for word := range strings.SplitSeq(group, ".") {
		if len(word) > len("k8s") { // shorter words are top-level domains, or occur in common label keys
			substrings = append(substrings, word)
		}
	}
	for i, substring := range substrings {
		substrings[i] = strings.ToLower(substring)
	}
	return []lint.PodGenerator{{Object: o.Object, Labels: labelsAt(node, "metadata.labels"), LabelSubstrings: slices.DeleteFunc(substrings, func(substring string) bool { return substring == "" })}}
}

// labelValuesBelow returns the values in all fields such as labels or podLabels. It does not follow aliases.
func labelValuesBelow(node *yaml.Node) (all []string) {
	if node == nil {
		return nil
	}
	for i, child := range node.Content {
		isKey := node.Kind == yaml.MappingNode && i%2 == 0
		if isKey && strings.HasSuffix(strings.ToLower(child.Value), "labels") && child.Value != "matchLabels" {
			for _, value := range entriesAt(node, child.Value) {
				all = append(all, value.Value)
			}
		}
		all = append(all, labelValuesBelow(child)...)
	}
	return all
}
