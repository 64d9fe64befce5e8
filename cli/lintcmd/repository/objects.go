package repository

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/cli/manifest"
)

// object is a manifest, whose file and lines are those of its source.
type object struct {
	manifest.Object
	key    objectKey
	digest [sha256.Size]byte
}

type objectKey struct{ group, kind, namespace, name string }

// parseObjects returns the objects in data that could be parsed, and an error for the other documents.
func parseObjects(name string, data []byte) (all []object, err error) {
	_, err = manifest.Read(manifest.Source{Paths: []string{"-"}, Stdin: bytes.NewReader(data), StdinName: name, Intercept: func(o manifest.Object) bool {
		group := o.GroupVersionKind().Group
		isForKustomize := group == "kustomize.config.k8s.io" || o.APIVersion == "builtin"
		isPlainCRD := o.Kind == "CustomResourceDefinition" && len(nodesAt(o.Node, "spec.conversion.webhook")) == 0
		if !isForKustomize && !isPlainCRD && o.Kind != "Secret" {
			key := objectKey{group, o.Kind, textAt(o.Node, "metadata.namespace"), textAt(o.Node, "metadata.name")}
			fields := []string{"spec", "data"}
			if o.Kind == "Namespace" {
				fields = []string{"metadata.labels", "metadata.annotations"}
			}
			all = append(all, object{o, key, digestOf(o.Node, fields...)})
		}
		return true
	}})
	return all, err
}

func (o object) isPolicy() bool { return strings.HasSuffix(o.Kind, "NetworkPolicy") }

func (o object) isWorkload() bool {
	return o.Kind == "Pod" || o.Kind == "CronJob" || len(nodesAt(o.Node, "spec.template.spec.containers")) > 0
}

func (o object) isClusterScoped() bool {
	isClusterPolicy := o.isPolicy() && clusterPolicyText.MatchString("kind: "+o.Kind)
	return isClusterPolicy || strings.HasSuffix(o.Kind, "WebhookConfiguration") || strings.HasPrefix(o.Kind, "ClusterRole") ||
		slices.Contains([]string{"Namespace", "Node", "IngressClass", "APIService", "CustomResourceDefinition", "NodeFirewall", "EgressGateway"}, o.Kind)
}

func (o object) position() string { return fmt.Sprintf("%s:%d", o.File, o.LineOffset+o.Node.Line) }

// differsFrom reports whether two definitions of an object differ in a field that lint may read.
func (o object) differsFrom(other object) bool { return o.digest != other.digest }

// redefinitionError returns the error for a second definition of an object.
func (o object) redefinitionError(earlier object) error {
	return &manifest.ValidationError{File: o.File, Line: o.LineOffset + o.Node.Line, Object: o.Kind + " " + o.key.name, Problem: "is already defined at " + earlier.position()}
}

func digestOf(root *yaml.Node, fields ...string) [sha256.Size]byte {
	var text []byte
	for _, field := range fields {
		for _, node := range nodesAt(root, field) {
			var value any
			err := node.Decode(&value)
			text = fmt.Appendln(text, field, value, err)
		}
	}
	return sha256.Sum256(text)
}

// newPart returns a part with the valid objects. It puts those without a namespace into the given one.
func (r *repository) newPart(path string, objects []object, namespace string) *part {
	p := &part{path: path}
	for _, o := range objects {
		switch metadata := child(o.Node, "metadata"); {
		case o.isClusterScoped():
			o.key.namespace = ""
		case o.key.namespace == "" && namespace == r.source.Namespace:
			o.key.namespace = namespace // the manifest stays as it is, so that lint knows that it has no namespace
		case o.key.namespace == "" && metadata != nil:
			o.key.namespace = namespace
			setField(metadata, "namespace", namespace)
		}
		if o.isWorkload() {
			o.key.group = "" // package manifest tells workloads apart only by kind
		}
		o.key.name = cmp.Or(o.key.name, o.position()) // it has generateName
		p.objects = append(p.objects, o)
	}
	if len(p.objects) == 0 {
		return p
	}
	if _, err := r.read(p.objects); err == nil {
		return p
	}
	first := map[objectKey]object{}
	p.objects = slices.DeleteFunc(p.objects, func(o object) bool {
		_, err := r.read([]object{o})
		earlier, isRepeated := first[o.key]
		if err == nil && isRepeated && earlier.differsFrom(o) {
			err = o.redefinitionError(earlier)
		}
		if err != nil {
			p.gaps = append(p.gaps, r.gapOfInvalid(o, err))
		} else if !isRepeated {
			first[o.key] = o
		}
		return err != nil || isRepeated
	})
	return p
}

// gapOfInvalid returns the gap for an invalid object. It records the error of a policy that has no placeholder.
func (r *repository) gapOfInvalid(o object, err error) gap {
	g := gap{reason: "invalid objects", path: o.position(), hasPolicies: o.isPolicy()}
	m, isValidationError := errors.AsType[*manifest.ValidationError](err)
	if isValidationError {
		g.path = strings.TrimSuffix(fmt.Sprintf("%s:%d (%s)", m.File, m.Line, m.Field), " ()")
	}
	namespace := fallbackNamespaces{r.source.Namespace, allNamespaces}.resolve(o.key.namespace)
	if o.isWorkload() {
		g.podsIn = []string{namespace}
	}
	if o.isPolicy() {
		g.policiesIn = []string{namespace}
	}
	if hasPlaceholder(o.Node) {
		g.reason, g.path = "objects that have placeholders or are encrypted", o.File
	} else if o.isPolicy() || enforcedText.MatchString("kind: "+o.Kind) {
		r.invalidPolicies[o.position()] = err
	}
	return g
}

// hasPlaceholder ignores annotations, because any text is valid there.
func hasPlaceholder(node *yaml.Node) bool {
	annotations := child(node, "annotations")
	return placeholderText.MatchString(node.Value) || slices.ContainsFunc(node.Content, func(each *yaml.Node) bool {
		return each != annotations && hasPlaceholder(each)
	})
}

// moveTo gives the object the file and lines of its source. Fields that the source lacks get the line of their parent.
// If source is nil, all fields get the given line.
func (o *object) moveTo(file string, source *yaml.Node, line int) {
	o.File, o.LineOffset = file, 0
	copyLines(o.Node, source, line)
}

func copyLines(node, source *yaml.Node, line int) {
	if source != nil && source.Kind != node.Kind {
		source = nil
	}
	if node.Line = line; source != nil {
		node.Line = source.Line
	}
	isVerbatim := source != nil && source.Style == node.Style && source.Value == node.Value
	if node.Style&yaml.LiteralStyle != 0 && !isVerbatim {
		node.Style = yaml.DoubleQuotedStyle // the lines of the text are not lines of the file
	}
	for i, each := range node.Content {
		switch {
		case node.Kind == yaml.SequenceNode:
			copyLines(each, matchingItem(source, each, i), node.Line)
		case i%2 == 0:
			key, _ := entry(source, each.Value)
			copyLines(each, key, node.Line)
		default:
			copyLines(each, child(source, node.Content[i-1].Value), node.Content[i-1].Line)
		}
	}
}

// matchingItem returns the item of a list with the same name, because a patch reorders such items, or else the same
// index.
func matchingItem(list, item *yaml.Node, index int) *yaml.Node {
	if list == nil {
		return nil
	}
	if name := textAt(item, "name"); name != "" {
		index = slices.IndexFunc(list.Content, func(each *yaml.Node) bool { return textAt(each, "name") == name })
	}
	if index < 0 || index >= len(list.Content) {
		return nil
	}
	return list.Content[index]
}

// entry returns a key of a mapping and its value, or nil.
func entry(node *yaml.Node, name string) (key, value *yaml.Node) {
	if node == nil || node.Kind != yaml.MappingNode {
		return nil, nil
	}
	for i := 0; i+1 < len(node.Content); i += 2 {
		if node.Content[i].Value == name {
			return node.Content[i], cmp.Or(node.Content[i+1].Alias, node.Content[i+1])
		}
	}
	return nil, nil
}

func child(node *yaml.Node, name string) *yaml.Node {
	_, value := entry(node, name)
	return value
}

func removeField(node *yaml.Node, name string) {
	if key, _ := entry(node, name); key != nil {
		i := slices.Index(node.Content, key)
		node.Content = slices.Delete(node.Content, i, i+2)
	}
}

func setField(node *yaml.Node, name, value string) {
	if node != nil {
		removeField(node, name)
		node.Content = append(node.Content, scalar(name, node.Line), scalar(value, node.Line))
	}
}

func scalar(value string, line int) *yaml.Node {
	return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Style: yaml.DoubleQuotedStyle, Value: value, Line: line}
}

// nodesAt returns the values at a path of keys. If a value is a list, the path continues in each of its items.
func nodesAt(node *yaml.Node, path string) []*yaml.Node {
	nodes := []*yaml.Node{node}
	for name := range strings.SplitSeq(path, ".") {
		var next []*yaml.Node
		for _, each := range nodes {
			switch value := child(each, name); {
			case value == nil || value.Tag == "!!null":
			case value.Kind == yaml.SequenceNode:
				next = append(next, value.Content...)
			default:
				next = append(next, value)
			}
		}
		nodes = next
	}
	return nodes
}

func textAt(node *yaml.Node, path string) string {
	if nodes := nodesAt(node, path); len(nodes) > 0 {
		return nodes[0].Value
	}
	return ""
}
