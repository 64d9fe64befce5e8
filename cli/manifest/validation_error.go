package manifest

import (
	"bytes"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/internal/phrase"
)

// ValidationError locates and describes one problem in a manifest.
type ValidationError struct {
	File string
	Line int
	// Object is the object's kind and name, and Field is the path of the invalid field. They are empty if parsing did
	// not get that far.
	Object, Field string
	Problem       string
}

func (m *ValidationError) Error() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s:%d: ", m.File, m.Line)
	for _, part := range []string{m.Object, m.Field} {
		if part != "" {
			b.WriteString(part + ": ")
		}
	}
	return escapeNewlines(b.String() + m.Problem)
}

// escapeNewlines is phrase.OneLine for text from a manifest, which may also have carriage returns.
func escapeNewlines(text string) string { return strings.ReplaceAll(phrase.OneLine(text), "\r", `\r`) }

// yamlSyntaxError converts an error of the YAML library ("yaml: line 3: …") to a ValidationError.
func yamlSyntaxError(file string, input []byte, err error) *ValidationError {
	text := strings.TrimPrefix(withoutQuotedInput(err), "yaml: ")
	m := &ValidationError{File: file, Line: 1, Problem: "not YAML: " + text}
	if part := regexp.MustCompile(`^line (\d+): (.*)`).FindStringSubmatch(text); part != nil {
		m.Problem = "not YAML: " + part[2]
		if line, err := strconv.Atoi(part[1]); err == nil {
			m.Line = line
		}
	}
	// The library gives no line for an unknown anchor, and the message omits its name.
	if part := regexp.MustCompile(`unknown anchor '(.*)'`).FindStringSubmatch(err.Error()); part != nil {
		before, _, _ := bytes.Cut(input, []byte("*"+part[1]))
		m.Line += bytes.Count(before, []byte("\n"))
	}
	return m
}

// withoutQuotedInput returns the message of an error of the YAML library, without the input that it quotes. An unquoted
// password that starts with * is an alias, so even the name of an anchor can be a secret.
func withoutQuotedInput(err error) string {
	switch text := err.Error(); {
	case strings.Contains(text, "unknown anchor"):
		return "yaml: an alias refers to an unknown anchor: quote a value that starts with *"
	case strings.Contains(text, "cannot decode"), strings.Contains(text, "invalid map key"):
		return "yaml: a value has the wrong type"
	default:
		return text
	}
}

// pathSegment matches one segment of a field path: a key, or an index in brackets.
var pathSegment = regexp.MustCompile(`[^.\[\]]+|\[\d+\]`)

// lineOf returns the line of a field or, if it is absent, the line of its closest existing parent.
func lineOf(node *yaml.Node, field string) int {
	line, _ := closestField(node, field)
	return line
}

// closestField returns the line and the value of a field or, if it is absent, of its closest existing parent.
func closestField(node *yaml.Node, field string) (int, *yaml.Node) {
	line := node.Line
	for _, at := range pathSegment.FindAllStringIndex(field, -1) {
		// First try the whole rest of the path as a single key, because a label key can contain dots.
		key, value := childNode(node, field[at[0]:])
		if value != nil {
			return key.Line, value
		}
		if key, value = childNode(node, field[at[0]:at[1]]); value == nil {
			break
		}
		node, line = value, key.Line
	}
	return line, node
}

// childNode returns the key and value nodes for one path segment below node, or nil if there are none.
func childNode(node *yaml.Node, s string) (key, value *yaml.Node) {
	node = resolveAlias(node)
	if index, ok := strings.CutPrefix(s, "["); ok {
		n, err := strconv.Atoi(strings.TrimSuffix(index, "]"))
		if err != nil || node.Kind != yaml.SequenceNode || n >= len(node.Content) {
			return nil, nil
		}
		return node.Content[n], node.Content[n]
	}
	if node.Kind != yaml.MappingNode {
		return nil, nil
	}
	for i := 0; i+1 < len(node.Content); i += 2 {
		if normalizeKey(resolveAlias(node.Content[i])) == s {
			return node.Content[i], node.Content[i+1]
		}
	}
	return nil, nil
}

// resolveAlias returns the target of node if it is an alias, and node itself otherwise.
func resolveAlias(node *yaml.Node) *yaml.Node {
	if node.Kind == yaml.AliasNode {
		return node.Alias
	}
	return node
}
