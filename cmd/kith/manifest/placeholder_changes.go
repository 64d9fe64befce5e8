package manifest

import (
	"hash/maphash"
	"maps"
	"slices"

	"go.yaml.in/yaml/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cmd/kith/internal/kinds"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// decidingFields records the fields of one version that decide connections, but in which a placeholder causes no error.
// A placeholder is assumed to have the same value in both versions, so it matters only if such a field changes.
type decidingFields struct {
	byName map[string]decidingField // keyed by the object and the field
	// selectorWords holds the keys and values of policies and Services, which include the labels that they select.
	selectorWords map[string]bool
	policySum     uint64 // the sum of the hashes of the policies
}

type decidingField struct {
	description    string
	hash           uint64
	hasPlaceholder bool
	label          string // the key of a pod's label, which matters only if something selects it
	isMode         bool   // decides whether policies are enforced, so it matters if any policy changes
	needsBoth      bool   // adding or removing the object changes no verdict
}

// addDecidingFields records the deciding fields of an object of any type.
func (u *unevaluatedInput) addDecidingFields(at objectLocation, t metav1.TypeMeta) {
	if u == nil || at.fromAPIServer {
		return
	}
	fields, hasher := &u.deciding, nodeHasher{u.seed, map[*yaml.Node]uint64{}}
	add := func(name string, f decidingField, nodes ...*yaml.Node) {
		list := &yaml.Node{Kind: yaml.SequenceNode, Content: slices.DeleteFunc(nodes, func(n *yaml.Node) bool { return n == nil })}
		f.hash, f.hasPlaceholder = hasher.hash(list), containsPlaceholder(list) || isTemplate(list)
		f.description = escapeNewlines(name + " of " + at.describe(t.Kind))
		fields.byName[kindAndName(at.node, t.Kind)+" "+name] = f
	}
	spec, isService := valueAt(at.node, "spec"), t.APIVersion == "v1" && t.Kind == "Service"
	isPolicy := isPolicyKind(t.Kind) || t.APIVersion == kinds.APIVersion
	if isPolicy || isService {
		sum := hasher.hash(spec)
		for node := range hasher.known {
			fields.selectorWords[node.Value] = true
		}
		if isPolicy {
			fields.policySum += maphash.Comparable(u.seed, [2]uint64{sum, maphash.String(u.seed, kindAndName(at.node, t.Kind))})
		}
	}
	if isPolicy || t.Kind == "Namespace" {
		annotation := func(key string) *yaml.Node { return valueAt(at.node, "metadata", "annotations", key) }
		add("the enforcement", decidingField{isMode: true}, annotation(identity.ModeKey), annotation(policy.FromKey), annotation(policy.UntilKey))
	}
	switch {
	case isPolicy && t.Kind == kinds.EgressGateway:
		add("the spec", decidingField{}, spec)
	case t.Kind == "Pod":
		add("the ports", decidingField{}, nodesAt(at.node, "spec.containers.ports", "spec.initContainers.ports")...)
	case isService:
		add("the target", decidingField{needsBoth: true}, append(nodesAt(at.node, "spec.ports.port", "spec.ports.targetPort", "spec.ports.protocol"), valueAt(at.node, "spec", "selector"))...)
	}
	for _, pod := range nodesAt(at.node, "spec.template", "spec.jobTemplate.spec.template") {
		if valueAt(pod, "spec", "containers") == nil {
			continue
		}
		add("the ports", decidingField{}, nodesAt(pod, "spec.containers.ports", "spec.initContainers.ports")...)
		if labels := valueAt(pod, "metadata", "labels"); labels != nil && resolveAlias(labels).Kind == yaml.MappingNode {
			for entry := range slices.Chunk(resolveAlias(labels).Content, 2) {
				add("the label "+entry[0].Value, decidingField{label: entry[0].Value}, entry[1])
			}
		}
	}
}

// unknownChanges returns Manifests.UnknownChanges.
func unknownChanges(before, after decidingFields) []string {
	byName := map[string]string{}
	for _, versions := range [][2]decidingFields{{before, after}, {after, before}} {
		for name, f := range versions[0].byName {
			other, inBoth := versions[1].byName[name]
			isChanged := f.hash != other.hash || f.isMode && before.policySum != after.policySum
			isSelected := f.label == "" || before.selectorWords[f.label] || after.selectorWords[f.label]
			if f.hasPlaceholder && isChanged && isSelected && (inBoth || !f.needsBoth) {
				byName[name] = f.description
			}
		}
	}
	return slices.Sorted(maps.Values(byName))
}
