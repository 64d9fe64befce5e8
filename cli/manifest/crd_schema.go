package manifest

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/deploy"
	policykube "github.com/kithnet/kith/policy/kube"
)

// crdSchema holds the constraints of a CRD's OpenAPI schema for one value. The value's type is checked by the decoder
// instead.
type crdSchema struct {
	Properties    map[string]*crdSchema `yaml:"properties"`
	Required      []string              `yaml:"required"`
	MinProperties *int                  `yaml:"minProperties"`
	MaxProperties *int                  `yaml:"maxProperties"`
	Items         *crdSchema            `yaml:"items"`
	MinItems      *int                  `yaml:"minItems"`
	MaxItems      *int                  `yaml:"maxItems"`
	ListType      string                `yaml:"x-kubernetes-list-type"`
	Minimum       *int                  `yaml:"minimum"`
	Maximum       *int                  `yaml:"maximum"`
	MinLength     *int                  `yaml:"minLength"`
	MaxLength     *int                  `yaml:"maxLength"`
	Pattern       string                `yaml:"pattern"`
	Enum          []string              `yaml:"enum"`
}

// parseSpecSchema returns the schema of the spec of one version in a CRD manifest.
func parseSpecSchema(definition, version string) (*crdSchema, error) {
	var d struct {
		Spec struct {
			Versions []struct {
				Name   string `yaml:"name"`
				Schema struct {
					Object crdSchema `yaml:"openAPIV3Schema"`
				} `yaml:"schema"`
			} `yaml:"versions"`
		} `yaml:"spec"`
	}
	if err := yaml.Unmarshal([]byte(definition), &d); err != nil {
		return nil, fmt.Errorf("read CRD: %w", err)
	}
	for _, v := range d.Spec.Versions {
		if spec := v.Schema.Object.Properties["spec"]; v.Name == version && spec != nil {
			return spec, nil
		}
	}
	return nil, fmt.Errorf("read CRD: it has no %s with a spec", version)
}

// clusterPolicySchema returns the schema of a ClusterNetworkPolicy's spec. It parses the CRD on first use.
func (d *objectDecoder) clusterPolicySchema() *crdSchema {
	if d.specSchema == nil {
		found, err := parseSpecSchema(deploy.ClusterNetworkPolicies(), policykube.ClusterVersions()[0])
		if err != nil {
			d.validationErrors = append(d.validationErrors, err)
			found = &crdSchema{}
		}
		d.specSchema = found
	}
	return d.specSchema
}

// validateSpec reports the schema violations in the object's spec. To avoid duplicate errors, it skips fields for which
// one was recorded at or after index since of d.validationErrors.
func (d *objectDecoder) validateSpec(src sourceObject, l *crdSchema, since int) {
	var violations []ValidationError
	_, spec := childNode(src.node, "spec")
	l.validate("spec", spec, func(field, problem string) {
		if !d.alreadyReported(field, since) {
			violations = append(violations, ValidationError{Field: field, Problem: problem})
		}
	})
	for _, m := range violations {
		d.addFieldError(src, m.Field, m.Problem)
	}
}

// isSubfield reports whether the path field equals other or lies within it.
func isSubfield(field, other string) bool {
	rest, ok := strings.CutPrefix(field, other)
	return ok && (rest == "" || rest[0] == '.' || rest[0] == '[')
}

// validate calls fail for every violation of the schema in node, recursively.
func (s *crdSchema) validate(field string, node *yaml.Node, fail func(field, problem string)) {
	node = resolveAlias(node)
	failf := func(format string, args ...any) { fail(field, fmt.Sprintf(format, args...)) }
	switch node.Kind {
	case yaml.MappingNode:
		s.validateObject(field, node, fail)
	case yaml.SequenceNode:
		n := len(node.Content)
		switch {
		case s.MinItems != nil && n < *s.MinItems:
			failf("has %d entries, at least %d", n, *s.MinItems)
		case s.MaxItems != nil && n > *s.MaxItems:
			failf("has %d entries, at most %d", n, *s.MaxItems)
		}
		seen := map[string]bool{}
		for i, entry := range node.Content {
			src := fmt.Sprintf("%s[%d]", field, i)
			if value := resolveAlias(entry).Value; s.ListType == "set" && seen[value] {
				fail(src, fmt.Sprintf("%q is a duplicate entry", value))
			} else {
				seen[value] = true
			}
			if s.Items != nil {
				s.Items.validate(src, entry, fail)
			}
		}
	case yaml.ScalarNode:
		s.validateScalar(node, failf)
	}
}

func (s *crdSchema) validateObject(field string, node *yaml.Node, fail func(field, problem string)) {
	given := map[string]*yaml.Node{}
	for i := 0; i+1 < len(node.Content); i += 2 {
		name, value := normalizeKey(resolveAlias(node.Content[i])), resolveAlias(node.Content[i+1])
		if given[name] = value; value.Tag == "!!null" && s.Properties[name] != nil {
			fail(field+"."+name, "is null, which the API server rejects: omit the field or set a value")
		}
	}
	switch n := len(given); {
	case s.MinProperties != nil && n < *s.MinProperties:
		fail(field, fmt.Sprintf("has %d fields, at least %d of %s", n, *s.MinProperties, s.propertyNames()))
	case s.MaxProperties != nil && n > *s.MaxProperties:
		fail(field, fmt.Sprintf("has %d fields, at most %d of %s", n, *s.MaxProperties, s.propertyNames()))
	}
	for _, name := range s.Required {
		if given[name] == nil {
			fail(field+"."+name, "is missing")
		}
	}
	for _, name := range slices.Sorted(maps.Keys(given)) {
		if below := s.Properties[name]; below != nil && given[name].Tag != "!!null" {
			below.validate(field+"."+name, given[name], fail)
		}
	}
}

func (s *crdSchema) propertyNames() string {
	return strings.Join(slices.Sorted(maps.Keys(s.Properties)), ", ")
}

func (s *crdSchema) validateScalar(node *yaml.Node, failf func(format string, args ...any)) {
	number, err := strconv.Atoi(node.Value)
	isNumber, length := err == nil && node.Tag == "!!int", utf8.RuneCountInString(node.Value)
	switch {
	case isNumber && s.Minimum != nil && number < *s.Minimum:
		failf("is %d, at least %d", number, *s.Minimum)
	case isNumber && s.Maximum != nil && number > *s.Maximum:
		failf("is %d, at most %d", number, *s.Maximum)
	case isNumber:
	case s.MinLength != nil && length < *s.MinLength:
		failf("has %d characters, at least %d", length, *s.MinLength)
	case s.MaxLength != nil && length > *s.MaxLength:
		failf("has %d characters, at most %d", length, *s.MaxLength)
	case len(s.Enum) > 0 && !slices.Contains(s.Enum, node.Value):
		failf("is %q: use %s", node.Value, strings.Join(s.Enum, " or "))
	case s.Pattern != "" && !matchesPattern(s.Pattern, node.Value):
		failf("is %q, which does not match %s", node.Value, s.Pattern)
	}
}

// matchesPattern reports whether text matches pattern. A pattern that Go's regexp package cannot compile matches
// everything, because the API server uses the same package and cannot enforce that pattern either.
func matchesPattern(pattern, text string) bool {
	compiled, err := regexp.Compile(pattern)
	return err != nil || compiled.MatchString(text)
}
