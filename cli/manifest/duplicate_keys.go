package manifest

import (
	"fmt"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// rejectDuplicateKeys reports duplicate mapping keys in an object of any kind. If a --- separator is missing, the keys
// of two objects end up in one mapping, and many YAML parsers silently keep only the last value. If the object is a
// List, list is its items node, which is skipped because each item is checked separately.
func (d *objectDecoder) rejectDuplicateKeys(src sourceObject, list *yaml.Node) {
	since := len(d.validationErrors)
	d.checkKeysBelow(src, nil, src.node, list)
	d.setOutcome(since, objectStored) // kubectl sends only the last value
}

// fieldPath is the path of a field, as a linked list from the last segment to the first. This avoids building a string
// for every field when there is no error.
type fieldPath struct {
	parent *fieldPath
	key    string // key in a mapping
	index  int    // index in a list, if key is empty
}

func (p *fieldPath) String() string {
	switch {
	case p == nil:
		return ""
	case p.key == "":
		return fmt.Sprintf("%s[%d]", p.parent, p.index)
	}
	return strings.TrimPrefix(p.parent.String()+"."+p.key, ".")
}

func (d *objectDecoder) checkKeysBelow(src sourceObject, parent *fieldPath, node, except *yaml.Node) {
	if node == except {
		return
	}
	if node.Kind == yaml.SequenceNode {
		for i, n := range node.Content {
			d.checkKeysBelow(src, &fieldPath{parent: parent, index: i}, n, except)
		}
	}
	if node.Kind != yaml.MappingNode {
		return // an alias's target is checked where it is defined
	}
	lines := make(map[string]int, len(node.Content)/2)
	for i := 0; i+1 < len(node.Content); i += 2 {
		key, value := resolveAlias(node.Content[i]), node.Content[i+1]
		name := normalizeKey(key)
		if first, isDuplicate := lines[name]; isDuplicate && key.Kind == yaml.ScalarNode {
			full := &fieldPath{parent: parent, key: name}
			d.addErrorAtLine(src, key.Line, full.String(), fmt.Sprintf("is already defined on line %d%s", src.lineOffset+first, missingSeparatorHint(parent.String(), name)))
			continue
		}
		lines[name] = key.Line
		if value.Kind == yaml.MappingNode || value.Kind == yaml.SequenceNode {
			d.checkKeysBelow(src, &fieldPath{parent: parent, key: name}, value, except)
		}
	}
}

// missingSeparatorHint returns a hint about a missing --- if the duplicated key is a top-level key of an object.
func missingSeparatorHint(field, key string) string {
	if field == "" && (key == "apiVersion" || key == "kind" || key == "metadata") {
		return ": is a --- missing between two objects?"
	}
	return ""
}

// normalizeKey returns a mapping key as kubectl reads it: resolved by YAML 1.1, and then converted to a string. For
// example, on becomes "true" and 010 becomes "8".
func normalizeKey(key *yaml.Node) string {
	switch yaml11Tag(key) {
	case "!!bool":
		return strconv.FormatBool(isYAML11True(key.Value))
	case "!!int":
		if n, err := strconv.ParseInt(strings.ReplaceAll(key.Value, "_", ""), 0, 64); err == nil {
			return strconv.FormatInt(n, 10)
		}
	case "!!float":
		var f float64
		if key.Decode(&f) == nil {
			return strconv.FormatFloat(f, 'g', -1, 32)
		}
	}
	return key.Value
}
