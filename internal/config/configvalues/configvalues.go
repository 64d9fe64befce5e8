// Package configvalues reads and writes the agent's configuration as the set of keys that a user has written. Unlike
// package config, it distinguishes an omitted key from its default, and accepts the keys of other versions.
package configvalues

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Values maps the dotted keys of the agent's configuration, such as wireguard.port, to their values.
//
// The agent parses the text of each scalar and ignores its YAML type: to it, 07000 is decimal and 1.10 is not 1.1.
// Values therefore keeps the text too, except that booleans are in lowercase.
type Values map[string]Value

// Value is a string or a []Value.
type Value any

// Parse reads a configuration file without validating its keys and values, which may be those of another version.
func Parse(text string) (Values, error) {
	var doc yaml.Node
	values := Values{}
	if err := yaml.Unmarshal([]byte(text), &doc); err != nil || len(doc.Content) == 0 || isNull(doc.Content[0]) {
		return values, err
	}
	if doc.Content[0].Kind != yaml.MappingNode {
		return nil, errors.New("the file is not a YAML mapping")
	}
	return values, values.addSection("", doc.Content[0])
}

func (v Values) addSection(prefix string, section *yaml.Node) error {
	for pair := range slices.Chunk(section.Content, 2) {
		key, node := prefix+pair[0].Value, pair[1]
		var err error
		switch _, duplicate := v[key]; {
		case duplicate:
			err = fmt.Errorf("line %d: %q is set twice", pair[0].Line, key)
		case node.Kind == yaml.MappingNode:
			err = v.addSection(key+".", node)
		case isNull(node): // a section whose keys are all commented out
		case node.Kind == yaml.ScalarNode:
			v[key] = Normalize(key, node.Value)
		default:
			v[key], err = decodeValue(node)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Normalize returns the text of a key's value, in lowercase if the agent reads it as a boolean.
func Normalize(key, text string) string {
	acceptsAnyWord := key == "underlay.interface"
	if !acceptsAnyWord && slices.Contains([]string{"True", "TRUE", "False", "FALSE"}, text) {
		return strings.ToLower(text)
	}
	return text
}

func isNull(node *yaml.Node) bool { return node.Kind == yaml.ScalarNode && node.Tag == "!!null" }

// decodeValue converts a YAML scalar or list.
func decodeValue(node *yaml.Node) (Value, error) {
	if node.Kind == yaml.ScalarNode {
		return node.Value, nil
	}
	if node.Kind != yaml.SequenceNode {
		return nil, fmt.Errorf("line %d: use a single value or a list, without aliases", node.Line)
	}
	list := []Value{}
	for _, item := range node.Content {
		value, err := decodeValue(item)
		if err != nil {
			return nil, err
		}
		list = append(list, value)
	}
	return list, nil
}

// unquotedPattern matches the numbers and booleans that mean the same to every YAML parser as to the agent.
var unquotedPattern = regexp.MustCompile(`^(0|[1-9]\d{0,14}|true|false)$`)

func encodeValue(value Value) *yaml.Node {
	if list, ok := value.([]Value); ok {
		node := &yaml.Node{Kind: yaml.SequenceNode, Style: yaml.FlowStyle}
		for _, item := range list {
			node.Content = append(node.Content, encodeValue(item))
		}
		return node
	}
	text, _ := value.(string)
	node := &yaml.Node{Kind: yaml.ScalarNode, Value: text}
	// Encode quotes a string that would otherwise have another type, also in YAML 1.1, which Helm reads.
	if !unquotedPattern.MatchString(text) && (node.Encode(text) != nil || node.Style != 0) {
		*node = yaml.Node{Kind: yaml.ScalarNode, Style: yaml.DoubleQuotedStyle, Value: text}
	}
	return node
}

// Format returns a value as one line of YAML.
func Format(value Value) string {
	text, _ := yaml.Marshal(encodeValue(value)) // scalars and lists of them always encode
	return strings.TrimSpace(string(text))
}

// String returns the values as a configuration file with sorted keys. It is empty if there are no values.
func (v Values) String() string {
	var text strings.Builder
	var section []string
	for _, key := range slices.SortedFunc(maps.Keys(v), CompareKeys) {
		path := strings.Split(key, ".")
		last := len(path) - 1
		for depth, name := range path[:last] {
			if depth >= len(section) || !slices.Equal(section[:depth+1], path[:depth+1]) {
				fmt.Fprintf(&text, "%*s%s:\n", 2*depth, "", Format(name))
			}
		}
		fmt.Fprintf(&text, "%*s%s: %s\n", 2*last, "", Format(path[last]), Format(v[key]))
		section = path[:last]
	}
	return text.String()
}

// CompareKeys orders dotted keys so that those of one section are adjacent.
func CompareKeys(a, b string) int {
	return slices.Compare(strings.Split(a, "."), strings.Split(b, "."))
}

// IsProtected reports whether returning a key to its default can weaken security, move files on the nodes, or move
// the mesh to another network.
func IsProtected(key string) bool {
	section, _, _ := strings.Cut(key, ".")
	sections := []string{"cni", "connections", "encryptNodes", "nodeTraffic", "podCIDRs", "runDir", "stateDir", "underlay"}
	return key == "policy.tenantAudit" || slices.Contains(sections, section)
}

// IgnoresTenantAudit reports whether policy.tenantAudit is false.
func (v Values) IgnoresTenantAudit() bool { return v["policy.tenantAudit"] == "false" }

// PodCIDRs returns the valid entries of podCIDRs.
func (v Values) PodCIDRs() (all []netip.Prefix) {
	list, _ := v["podCIDRs"].([]Value)
	for _, item := range list {
		text, _ := item.(string)
		if cidr, err := netip.ParsePrefix(text); err == nil {
			all = append(all, cidr)
		}
	}
	return all
}

// The range of policy.maxElements. The minimum ensures that small policies are always enforced. The maximum keeps a
// large policy from overloading an agent.
const (
	MinElementLimit = 8192
	MaxElementLimit = 1 << 20
)

// ElementLimit returns policy.maxElements, or 0 if it is missing or invalid.
func (v Values) ElementLimit() int {
	text, _ := v["policy.maxElements"].(string)
	if n, err := strconv.Atoi(text); err == nil && MinElementLimit <= n && n <= MaxElementLimit {
		return n
	}
	return 0
}
