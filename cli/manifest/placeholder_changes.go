package manifest

import (
	"hash/maphash"
	"maps"
	"slices"

	"go.yaml.in/yaml/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/kinds"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// verdictFields records the fields of one version that decide connections, but in which a placeholder causes no error.
// A placeholder is assumed to have the same value in both versions, so it matters only if such a field changes.
type verdictFields struct {
	byName  map[string]verdictField // keyed by the object and the field
	objects map[string]bool
	// selectorWords holds the keys and values of policies and Services, which include the labels that they select.
	selectorWords map[string]bool
	policySum     uint64 // the sum of the hashes of the policies
}

type verdictField struct {
	description    string
	hash           uint64
	hasPlaceholder bool
	placeholderSum uint64 // the sum of the hashes of the values that have a placeholder
	workload       string // the object, if it is a pod or a workload, whose removal changes no verdict
	label          string // the key of a pod's label, which matters only if something selects it
	isMode         bool   // decides whether policies are enforced, so it matters if any policy changes
	needsBoth      bool   // adding or removing the object changes no verdict
}

// addVerdictFields records the verdictFields of an object of any type.
func (u *unevaluatedInput) addVerdictFields(src sourceObject, t metav1.TypeMeta) {
	if u == nil || src.fromAPIServer {
		return
	}
	fields, object := &u.verdictFields, kindAndName(src.node, t.Kind)
	fields.objects[object] = true
	add := func(name string, f verdictField, nodes ...*yaml.Node) {
		list := &yaml.Node{Kind: yaml.SequenceNode, Content: slices.DeleteFunc(nodes, func(n *yaml.Node) bool { return n == nil })}
		hasher := nodeHasher{u.seed, map[*yaml.Node]uint64{}}
		f.hash, f.hasPlaceholder = hasher.hash(list), containsPlaceholder(list) || isTemplate(list)
		for node, hash := range hasher.known {
			if placeholderPattern.MatchString(node.Value) {
				f.placeholderSum += hash
			}
		}
		f.description = escapeNewlines(name + " of " + src.describe(t.Kind))
		fields.byName[object+" "+name] = f
	}
	spec, isService := valueAtKeys(src.node, "spec"), t.APIVersion == "v1" && t.Kind == "Service"
	isPolicy := isPolicyKind(t.Kind) || t.APIVersion == kinds.APIVersion
	if isPolicy || isService {
		hasher := nodeHasher{u.seed, map[*yaml.Node]uint64{}}
		sum := hasher.hash(spec)
		for node := range hasher.known {
			fields.selectorWords[node.Value] = true
		}
		if isPolicy {
			fields.policySum += maphash.Comparable(u.seed, [2]uint64{sum, maphash.String(u.seed, object)})
		}
	}
	if isPolicy || t.Kind == "Namespace" {
		annotation := func(key string) *yaml.Node { return valueAtKeys(src.node, "metadata", "annotations", key) }
		add("the enforcement", verdictField{isMode: true}, annotation(identity.ModeKey), annotation(policy.EnforceFromKey), annotation(policy.EnforceUntilKey))
	}
	switch {
	case isPolicy && t.Kind == kinds.EgressGateway:
		add("the spec", verdictField{}, spec)
	case t.Kind == "Pod":
		add("the ports", verdictField{workload: object}, nodesAt(src.node, "spec.containers.ports", "spec.initContainers.ports")...)
	case isService:
		add("the target", verdictField{needsBoth: true}, append(nodesAt(src.node, "spec.ports.port", "spec.ports.targetPort", "spec.ports.protocol"), valueAtKeys(src.node, "spec", "selector"))...)
	}
	for _, pod := range nodesAt(src.node, "spec.template", "spec.jobTemplate.spec.template") {
		if valueAtKeys(pod, "spec", "containers") == nil {
			continue
		}
		add("the ports", verdictField{workload: object}, nodesAt(pod, "spec.containers.ports", "spec.initContainers.ports")...)
		if labels := valueAtKeys(pod, "metadata", "labels"); labels != nil && resolveAlias(labels).Kind == yaml.MappingNode {
			for entry := range slices.Chunk(resolveAlias(labels).Content, 2) {
				add("the label "+entry[0].Value, verdictField{workload: object, label: entry[0].Value}, entry[1])
			}
		}
	}
}

// placeholderChanges describes the fields whose placeholders may hide the effect of a change. unknown has those in
// which a placeholder itself changes, and unevaluated has the others.
func placeholderChanges(before, after verdictFields) (unknown, unevaluated []string) {
	edited, unedited := map[string]string{}, map[string]string{}
	for _, versions := range [][2]verdictFields{{before, after}, {after, before}} {
		for name, f := range versions[0].byName {
			other, inBoth := versions[1].byName[name]
			isChanged := f.hash != other.hash || f.isMode && before.policySum != after.policySum
			isSelected := f.label == "" || before.selectorWords[f.label] || after.selectorWords[f.label]
			isRemoved := f.workload != "" && !after.objects[f.workload]
			switch {
			case !f.hasPlaceholder || !isChanged || !isSelected || isRemoved || f.needsBoth && !inBoth:
			case other.hasPlaceholder && other.placeholderSum == f.placeholderSum:
				unedited[name] = "the effect of " + f.description + ", which has a placeholder"
			default:
				edited[name] = f.description
			}
		}
	}
	return slices.Sorted(maps.Values(edited)), slices.Sorted(maps.Values(unedited))
}
