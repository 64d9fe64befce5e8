package manifest

import (
	"cmp"
	"iter"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// nodesAt returns the values at the given dotted paths. A list on the way represents each of its items. A node that
// aliases repeat is returned once, because aliases can expand a small text enormously.
func nodesAt(root *yaml.Node, paths ...string) (all []*yaml.Node) {
	for _, path := range paths {
		nodes := []*yaml.Node{root}
		for key := range strings.SplitSeq(path, ".") {
			parents, seen := nodes, map[*yaml.Node]bool{}
			nodes = nil
			for _, parent := range parents {
				for _, item := range itemsOf(valueAtKeys(parent, key)) {
					if item = resolveAlias(item); !seen[item] && item.Tag != "!!null" {
						nodes, seen[item] = append(nodes, item), true
					}
				}
			}
		}
		all = append(all, nodes...)
	}
	return all
}

// itemsOf returns the items of a list, or else the node itself, which may be nil.
func itemsOf(node *yaml.Node) []*yaml.Node {
	if node == nil {
		return nil
	}
	if node = resolveAlias(node); node.Kind == yaml.SequenceNode {
		return node.Content
	}
	return []*yaml.Node{node}
}

// textAt returns the first value at one of the paths, or "".
func textAt(root *yaml.Node, paths ...string) string {
	if nodes := nodesAt(root, paths...); len(nodes) > 0 {
		return nodes[0].Value
	}
	return ""
}

// entriesAt returns the entries of the mapping at a path.
func entriesAt(root *yaml.Node, path string) iter.Seq2[string, *yaml.Node] {
	return func(yield func(string, *yaml.Node) bool) {
		for _, node := range nodesAt(root, path) {
			for i := 0; i+1 < len(node.Content); i += 2 {
				if !yield(normalizeKey(resolveAlias(node.Content[i])), resolveAlias(node.Content[i+1])) {
					return
				}
			}
		}
	}
}

func labelsAt(root *yaml.Node, path string) labels.Set {
	all := labels.Set{}
	for key, value := range entriesAt(root, path) {
		all[key] = value.Value
	}
	return all
}

// portAt returns the port whose number or name is in the first of the given fields, with the protocol beside it.
func portAt(node *yaml.Node, fields ...string) policy.Port {
	protocols := map[string]identity.Protocol{"UDP": identity.UDP, "SCTP": identity.SCTP}
	port := policy.Port{Protocol: cmp.Or(protocols[textAt(node, "protocol")], identity.TCP)}
	for _, value := range nodesAt(node, fields...) {
		if n, err := strconv.ParseUint(value.Value, 0, 16); err != nil {
			port.Name = value.Value
			break
		} else if n > 0 {
			port.First, port.Last = uint16(n), uint16(n)
			break
		}
	}
	return port
}

func isFalseAt(root *yaml.Node, path string) bool {
	text := textAt(root, path)
	return text != "" && !isYAML11True(text)
}

// valueAtKeys returns the value at a path of keys, or nil.
func valueAtKeys(node *yaml.Node, path ...string) *yaml.Node {
	for _, key := range path {
		if _, node = childNode(node, key); node == nil {
			return nil
		}
	}
	return node
}
