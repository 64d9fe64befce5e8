package manifest

import (
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/policy/lint"
)

// generators returns a custom resource as a lint.Generator, unless it only configures something else.
func (o lintObject) generators(group string) []lint.Generator {
	node := o.at.node
	if len(nodesAt(node, lint.InstallerFields()...)) > 0 {
		return []lint.Generator{{Object: o.Object, IsInstaller: true}}
	}
	hasSuffix := slices.ContainsFunc(lint.ConfigurationKindSuffixes(), func(word string) bool { return strings.HasSuffix(o.Kind, word) })
	const commonFields = 3 // apiVersion, kind and metadata
	hasSettingsWithoutSpec := valueAt(node, "spec") == nil && len(node.Content)/2 > commonFields
	isConfiguration := hasSuffix || hasSettingsWithoutSpec || len(nodesAt(node, lint.ConfigurationFields()...)) > 0
	if isConfiguration && !hasContainers(node) {
		return nil
	}
	// An operator labels its pods with the resource's name or kind, with its own name, and with labels from the spec.
	marks := append(labelValuesBelow(valueAt(node, "spec")), o.Name, o.Kind)
	for word := range strings.SplitSeq(group, ".") {
		if len(word) > len("k8s") { // shorter words are top-level domains, or occur in common label keys
			marks = append(marks, word)
		}
	}
	for i, mark := range marks {
		marks[i] = strings.ToLower(mark)
	}
	return []lint.Generator{{Object: o.Object, Labels: labelsAt(node, "metadata.labels"), Marks: slices.DeleteFunc(marks, func(mark string) bool { return mark == "" })}}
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
