package manifest

import "go.yaml.in/yaml/v3"

// mergeKeyExpander expands YAML merge keys (<<) in place, as kubectl does. A mapping's own key takes precedence over a
// merged one, and among merged keys the first one wins.
type mergeKeyExpander struct {
	fail         func(line int, problem string)
	state        map[*yaml.Node]mergeState
	addedEntries int
}

type mergeState int

const (
	mergeNotStarted mergeState = iota
	mergeInProgress
	mergeDone
)

func (d *objectDecoder) expandMergeKeys(src sourceObject) {
	m := mergeKeyExpander{state: map[*yaml.Node]mergeState{}, fail: func(line int, problem string) { d.addErrorAtLine(src, line, "", problem) }}
	m.expand(src.node)
}

// expand expands the merge keys in node recursively. A mapping is expanded before it is merged into another.
func (m *mergeKeyExpander) expand(node *yaml.Node) {
	if node.Kind == yaml.AliasNode || m.state[node] != mergeNotStarted {
		return // an alias's target is visited where it is defined
	}
	m.state[node] = mergeInProgress
	defer func() { m.state[node] = mergeDone }()
	for _, inside := range node.Content {
		m.expand(inside)
	}
	if node.Kind != yaml.MappingNode {
		return
	}
	var own, from []*yaml.Node
	given := map[string]bool{}
	for i := 0; i+1 < len(node.Content); i += 2 {
		key, value := node.Content[i], node.Content[i+1]
		if key.Tag == "!!merge" {
			from = append(from, m.sourceMappings(value)...)
			continue
		}
		own = append(own, key, value)
		given[resolveAlias(key).Value] = true
	}
	if len(own) == len(node.Content) {
		return
	}
	for _, other := range from {
		own = append(own, m.missingEntries(given, other)...)
	}
	node.Content = own
}

// sourceMappings returns the mappings that a merge key refers to: either one, or a list.
func (m *mergeKeyExpander) sourceMappings(value *yaml.Node) []*yaml.Node {
	target := resolveAlias(value)
	if target.Kind == yaml.SequenceNode {
		var all []*yaml.Node
		for _, each := range target.Content {
			if resolveAlias(each).Kind != yaml.MappingNode {
				m.fail(each.Line, "merges "+describeType(each)+", want a mapping")
				continue
			}
			all = append(all, resolveAlias(each))
		}
		return all
	}
	if target.Kind != yaml.MappingNode {
		m.fail(value.Line, "merges "+describeType(value)+", want a mapping")
		return nil
	}
	return []*yaml.Node{target}
}

// missingEntries returns the entries of the mapping other whose keys are not in the set given, and adds their keys to
// that set. The values are wrapped in alias nodes, so that strictDecoder counts them against maxAliasedValues.
func (m *mergeKeyExpander) missingEntries(given map[string]bool, other *yaml.Node) []*yaml.Node {
	if m.state[other] == mergeInProgress {
		m.fail(other.Line, "is merged into itself")
		return nil
	}
	m.expand(other)
	var out []*yaml.Node
	for i := 0; i+1 < len(other.Content); i += 2 {
		key, value := other.Content[i], other.Content[i+1]
		name := resolveAlias(key).Value
		if given[name] {
			continue
		}
		given[name] = true
		if m.addedEntries++; m.addedEntries == maxAliasedValues {
			m.fail(other.Line, "YAML merge keys expand to too many values: inline them")
		}
		if m.addedEntries >= maxAliasedValues {
			return nil
		}
		if value.Kind != yaml.AliasNode {
			value = &yaml.Node{Kind: yaml.AliasNode, Alias: value, Line: value.Line, Column: value.Column}
		}
		out = append(out, key, value)
	}
	return out
}
