package convert

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// field is a possibly absent YAML value in an input policy. Reading it as the wrong type marks the policy as not
// convertible.
type field struct {
	input *inputObject
	node  *yaml.Node
	path  string
	line  int
	// omitted is non-nil only inside an allow rule, whose parts can be dropped without allowing more traffic. All
	// fields of such a part share the pointer, and set it to true if one of them is unsupported.
	omitted *bool
}

func (s *inputObject) root() field {
	return field{input: s, node: s.object.Node, line: s.object.Node.Line}
}

func (f field) position() string {
	return fmt.Sprintf("%s:%d", f.input.object.File, f.input.object.LineOffset+f.line)
}

func stripUnprintable(text string) string {
	return strings.Map(func(r rune) rune {
		if !strconv.IsPrint(r) {
			return ' '
		}
		return r
	}, text)
}

// maxFindings is the number of findings per policy after which only those that change its status are reported.
const maxFindings = 100

func (f field) addFinding(status Status, reason string) {
	s := f.input
	finding := Finding{File: s.object.File, Line: s.object.LineOffset + f.line, Field: f.path, Status: status, Message: reason}
	if (len(s.Findings) < maxFindings || s.Status|status != s.Status) && !slices.Contains(s.Findings, finding) {
		s.Findings = append(s.Findings, finding)
	}
	s.Status |= status
}

func (f field) warn(reason string)   { f.addFinding(Exact, reason) }
func (f field) reject(reason string) { f.addFinding(NotConvertible, reason) }

// widen reports whether the user permits a conversion of f that allows more traffic, and marks the policy as wider if
// so. Otherwise it calls markUnsupported on f.
func (f field) widen(kind Widening, reason string) bool {
	permitted := slices.Contains(f.input.allowWider, kind)
	if permitted {
		f.addFinding(Wider, reason)
	} else {
		f.markUnsupported(fmt.Sprintf("%s (accept that with --allow-wider=%s)", reason, kind))
	}
	return permitted
}

// variable matches the placeholders of Flux, envsubst, kustomize and Go templates.
var variable = regexp.MustCompile(`\$\{[^}]*\}|\$\([^)]*\)|\$\w+|\{\{.*\}\}`)

// withVariableHint adds to the reason why f is invalid that it contains a variable, if it does.
func (f field) withVariableHint(reason string) string {
	if name := firstVariable(f.node); name != "" {
		return fmt.Sprintf("%s: the variable %s was not substituted", reason, name)
	}
	return reason
}

func firstVariable(node *yaml.Node) string {
	switch {
	case node == nil:
		return ""
	case node.Kind == yaml.MappingNode && len(node.Content) > 0 && node.Content[0].Kind == yaml.MappingNode:
		return "{{ … }}" // YAML parses an unquoted template expression as a mapping whose key is a mapping
	}
	for _, child := range node.Content {
		if name := firstVariable(child); name != "" {
			return name
		}
	}
	return variable.FindString(node.Value)
}

// markUnsupported records that f cannot be converted. Inside an allow rule, the enclosing part of the rule is omitted.
// Anywhere else, the policy is rejected.
func (f field) markUnsupported(reason string) {
	if f.omitted == nil {
		f.reject(reason + "; omitting it could allow more traffic")
		return
	}
	*f.omitted = true
	f.addFinding(Narrower, reason+"; this traffic is not allowed")
}

// markUnsupportedKeys calls markUnsupported for each of the given keys that is set in f.
func (f field) markUnsupportedKeys(keys ...string) {
	for _, key := range keys {
		if value := f.lookup(key); value.present() {
			value.markUnsupported("has no equivalent")
		}
	}
}

// withOwnOmittedFlag returns a copy of f with a new omitted flag. If something inside f is unsupported, only f is then
// dropped, and the rest of the rule is kept.
func (f field) withOwnOmittedFlag() field {
	if f.omitted != nil {
		f.omitted = new(bool)
	}
	return f
}

func (f field) notOmitted() bool { return f.omitted == nil || !*f.omitted }

func (f field) present() bool { return f.node != nil && f.node.Tag != "!!null" }

func (f field) expectKind(kind yaml.Kind, name string) bool {
	if f.present() && f.node.Kind != kind {
		f.reject(f.withVariableHint("must be " + name))
	}
	return f.present() && f.node.Kind == kind
}

func (f field) child(step string, node *yaml.Node, line int) field {
	if node != nil && node.Kind == yaml.AliasNode {
		node = node.Alias
	}
	f.path = strings.TrimPrefix(f.path+step, ".")
	f.node = node
	f.line = line
	return f
}

func (f field) keys() (out []string) {
	for i := 0; f.expectKind(yaml.MappingNode, "a mapping") && i < len(f.node.Content); i += 2 {
		out = append(out, f.child("", f.node.Content[i], f.line).scalarText())
	}
	return out
}

func (f field) lookup(key string) field {
	if i := slices.Index(f.keys(), key); i >= 0 {
		return f.child("."+key, f.node.Content[2*i+1], f.node.Content[2*i].Line)
	}
	return f.child("."+key, nil, f.line)
}

// allowOnlyKeys rejects the policy if f has a key that is not in known. It returns f.
func (f field) allowOnlyKeys(known ...string) field {
	for _, key := range f.keys() {
		if !slices.Contains(known, key) {
			f.lookup(key).reject("unknown or unsupported field")
		}
	}
	return f
}

// oneOf returns the only key of f and its value. It rejects the policy unless exactly one of the known keys is set.
func (f field) oneOf(known ...string) (string, field) {
	keys := f.allowOnlyKeys(known...).keys()
	if len(keys) != 1 {
		f.reject("must have exactly one of " + strings.Join(known, ", "))
		return "", f
	}
	return keys[0], f.lookup(keys[0]).required()
}

// required rejects the policy if f is absent. It returns f.
func (f field) required() field {
	if !f.present() {
		f.reject("is required")
	}
	return f
}

func (f field) items() (out []field) {
	if f.expectKind(yaml.SequenceNode, "a list") {
		for i, node := range f.node.Content {
			out = append(out, f.child(fmt.Sprintf("[%d]", i), node, node.Line).required())
		}
	}
	return out
}

func (f field) scalarText() string {
	if !f.expectKind(yaml.ScalarNode, "a single value") {
		return ""
	}
	return f.node.Value
}

func (f field) scalarTexts() (out []string) {
	for _, item := range f.items() {
		out = append(out, item.scalarText())
	}
	return out
}

// valueOr decodes f, or returns value if f is absent.
func valueOr[T any](f field, value T) T {
	if f.present() && f.node.Decode(&value) != nil {
		f.reject(f.withVariableHint(fmt.Sprintf("%q is not valid here", f.node.Value)))
	}
	return value
}
