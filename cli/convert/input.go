package convert

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/policy"
)

// input holds the objects of the manifests that affect the conversion.
type input struct {
	policies    []*inputObject
	addressSets []*addressSet
	services    []service
	namespaces  []string // names of the Namespace objects
	native      manifest.Manifests
	// nativeObjects are Kubernetes' NetworkPolicies, which native has in translated form.
	nativeObjects []*inputObject

	givenNamespace string // the user's namespace for objects that specify none, if any
	allowWider     []Widening
	definitions    map[string]*inputObject // by kind, namespace and name
	conflicts      []error
	assumedCount   int // number of objects whose namespace is assumed
	duplicateCount int
	ignoredKinds   map[string]bool
}

func readInput(from manifest.Source, allowWider []Widening) (*input, error) {
	in := &input{givenNamespace: from.Namespace, allowWider: allowWider, definitions: map[string]*inputObject{}, ignoredKinds: map[string]bool{}}
	from.Intercept = in.addObject
	var err error
	in.native, err = manifest.Read(from)
	slices.Sort(in.namespaces)
	in.namespaces = slices.Compact(in.namespaces)
	return in, errors.Join(append(in.conflicts, err)...)
}

// policyFamily returns the family of a type that can be converted, and "" for any other type.
func policyFamily(object manifest.Object) string {
	switch kind := strings.TrimPrefix(object.Kind, "Staged"); object.APIVersion {
	case "cilium.io/v2":
		if object.Kind == "CiliumNetworkPolicy" || object.Kind == "CiliumClusterwideNetworkPolicy" {
			return familyCilium
		}
	case "projectcalico.org/v3", "crd.projectcalico.org/v1":
		if kind == "NetworkPolicy" || kind == "GlobalNetworkPolicy" || object.Kind == "StagedKubernetesNetworkPolicy" {
			return familyCalico
		}
	case "policy.networking.k8s.io/v1alpha1":
		if object.Kind == "AdminNetworkPolicy" || object.Kind == "BaselineAdminNetworkPolicy" {
			return familyAdmin
		}
	}
	return ""
}

// policyRelatedKind matches the kinds of Cilium and Calico that policies depend on, even if misspelled, and any text
// that cannot be a kind.
var policyRelatedKind = regexp.MustCompile(`(?i:networkpolic|networkset|cidrgroup|hostendpoint|threatfeed)|[^A-Za-z0-9]`)

// needsReport reports whether an object is another plugin's policy, or may change what such policies match in a way
// that cannot be converted.
func needsReport(object manifest.Object) bool {
	if isAddressSet(object) {
		return object.Kind == "HostEndpoint"
	}
	ofPlugin := strings.Contains(object.APIVersion, "cilium") || strings.Contains(object.APIVersion, "calico")
	return ofPlugin && policyRelatedKind.MatchString(object.Kind) || object.IsForeignPolicy() || policyFamily(object) != ""
}

func isAddressSet(object manifest.Object) bool {
	return slices.Contains([]string{"NetworkSet", "GlobalNetworkSet", "HostEndpoint", "CiliumCIDRGroup"}, object.Kind)
}

// addObject stores an object. It returns false for the objects that the manifest reader must handle.
func (in *input) addObject(object manifest.Object) bool {
	switch s := in.newObject(object); {
	case isAddressSet(object) || needsReport(object):
		if in.isRedefinition(s) {
			break
		}
		if isAddressSet(object) {
			in.addressSets = append(in.addressSets, parseAddressSet(in.newObject(object)))
			s.root().lookup("metadata").lookup("labels").rejectInvalidLabels()
		}
		if needsReport(object) || s.Status != Exact {
			in.policies = append(in.policies, s)
		}
		in.countAssumedNamespace(s)
	case object.APIVersion == "v1" && object.Kind == "Namespace" && s.Status == Exact:
		in.namespaces = append(in.namespaces, s.name)
	case object.APIVersion == "v1" && object.Kind == "Service":
		in.services = append(in.services, parseService(s))
	case strings.HasSuffix(strings.ToLower(object.Kind), "networkpolicy") || object.Kind == "Kustomization":
		in.countAssumedNamespace(s)
		if key := s.kindAndName(); object.APIVersion == "networking.k8s.io/v1" && in.definitions[key] == nil {
			in.definitions[key], in.nativeObjects = s, append(in.nativeObjects, s)
		}
		return false
	default:
		in.ignoredKinds[stripUnprintable(object.Kind)] = true
	}
	return true
}

func (in *input) countAssumedNamespace(s *inputObject) {
	if s.namespaceAssumed {
		in.assumedCount++
	}
}

// newObject reads an object's metadata. It marks the object as not convertible if that is invalid.
func (in *input) newObject(object manifest.Object) *inputObject {
	s := &inputObject{object: object, family: policyFamily(object), allowWider: in.allowWider, tier: policy.Admin}
	meta := s.root().lookup("metadata")
	name := meta.lookup("name").required()
	if s.name = name.scalarText(); name.present() && len(validation.IsDNS1123Subdomain(s.name)) > 0 {
		name.reject(name.withVariableHint("is not a valid name"))
	}
	namespaced := []string{"CiliumNetworkPolicy", "NetworkPolicy", "StagedNetworkPolicy", "StagedKubernetesNetworkPolicy", "NetworkSet", "Service"}
	if namespace := meta.lookup("namespace"); slices.Contains(namespaced, object.Kind) {
		s.namespace = cmp.Or(namespace.scalarText(), in.givenNamespace, "default")
		s.namespaceAssumed = namespace.scalarText()+in.givenNamespace == ""
		if len(validation.IsDNS1123Label(s.namespace)) > 0 {
			namespace.reject(namespace.withVariableHint(fmt.Sprintf("%q is not a valid namespace", s.namespace)))
		}
	}
	s.Policy = stripUnprintable(fmt.Sprintf("%s: %s", s.root().position(), s.kindAndName()))
	if s.family == familyCalico {
		s.name = strings.TrimPrefix(s.name, "default.") // Calico's CRDs have the tier as a prefix
	}
	return s
}

func (s *inputObject) kindAndName() string {
	return fmt.Sprintf("%s %s", s.object.Kind, policy.Name{Namespace: s.namespace, Name: s.name})
}

// definition returns the parts of the object that affect traffic. It fails for cyclic or excessive YAML aliases, which
// protects the parsers, because they follow aliases.
func (s *inputObject) definition() (any, error) {
	var fields map[string]any
	if err := s.object.Node.Decode(&fields); err != nil {
		return nil, err
	}
	parts := []any{fields["spec"], fields["specs"]}
	if meta, ok := fields["metadata"].(map[string]any); ok && s.family == "" {
		parts = append(parts, meta["labels"])
	}
	return parts, nil
}

// isRedefinition reports whether an object of the same kind and name was read before. It records an error if the two
// differ, because a cluster can have only one of them, and both together would allow more than either.
func (in *input) isRedefinition(s *inputObject) bool {
	definition, err := s.definition()
	if err != nil {
		s.root().reject(s.root().withVariableHint(err.Error()))
	}
	key := strings.TrimPrefix(s.object.GroupVersionKind().Group, "crd.") + " " + s.kindAndName()
	first, exists := in.definitions[key]
	if !exists || s.name == "" {
		in.definitions[key] = s
		return false
	}
	if firstDefinition, _ := first.definition(); reflect.DeepEqual(definition, firstDefinition) {
		in.duplicateCount++
		return true
	}
	problem := "is already defined at " + first.root().position()
	if s.namespaceAssumed || first.namespaceAssumed {
		problem += "; if they belong to different namespaces, render the manifests first, or convert each namespace with -n"
	}
	in.conflicts = append(in.conflicts, &manifest.ValidationError{File: s.object.File, Line: s.object.LineOffset + s.object.Node.Line, Object: s.kindAndName(), Problem: problem})
	return true
}

// notes describes the input that was ignored or completed.
func (in *input) notes() []string {
	out := slices.Clone(in.native.Omissions)
	if in.assumedCount > 0 {
		out = append(out, fmt.Sprintf("objects without metadata.namespace, assigned to namespace default (change with -n): %d", in.assumedCount))
	}
	if in.duplicateCount > 0 {
		out = append(out, fmt.Sprintf("ignored identical duplicates of objects: %d", in.duplicateCount))
	}
	var unused []string
	for _, set := range in.addressSets {
		if !set.selected {
			unused = append(unused, stripUnprintable(set.kindAndName()))
		}
	}
	if len(unused) > 0 {
		out = append(out, "selected by no rule: "+strings.Join(unused, ", "))
	}
	if len(in.ignoredKinds) > 0 {
		out = append(out, "ignored kinds: "+strings.Join(slices.Sorted(maps.Keys(in.ignoredKinds)), ", "))
	}
	return out
}
