package manifest

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/deploy"
	policykube "github.com/kithnet/kith/policy/kube"
)

func clusterPolicySpecSchema(t *testing.T) *crdSchema {
	t.Helper()
	l, err := parseSpecSchema(deploy.ClusterNetworkPolicies(), "v1beta1")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// TestAllCRDVersionsHaveTheSameSchema checks that a policy is validated in the same way, whichever API version it uses.
func TestAllCRDVersionsHaveTheSameSchema(t *testing.T) {
	for _, version := range policykube.ClusterVersions() {
		l, err := parseSpecSchema(deploy.ClusterNetworkPolicies(), version)
		if err != nil {
			t.Fatal(err)
		}
		if !reflect.DeepEqual(l, clusterPolicySpecSchema(t)) {
			t.Errorf("the schema of %s differs from that of the newest version", version)
		}
	}
}

// TestEverySchemaConstraintIsEnforced checks, for each constraint in the ClusterNetworkPolicy CRD, that a value just
// inside it is accepted, and that one just outside it is rejected at the right field.
func TestEverySchemaConstraintIsEnforced(t *testing.T) {
	spec := clusterPolicySpecSchema(t)
	tried := map[string]int{}
	walkSchema(spec, nil, func(path []string, l *crdSchema) {
		for _, c := range l.boundaryCases() {
			tried[c.keyword]++
			if found := violationsOf(spec, sampleValue(spec, path, c.valid)); len(found) > 0 {
				t.Errorf("%s of %s: valid value %v was rejected: %v", c.keyword, formatPath(path), c.valid, found)
			}
			found := violationsOf(spec, sampleValue(spec, path, c.invalid))
			if want := formatPath(path) + c.errorSuffix; len(found) != 1 || !strings.HasPrefix(found[0], want+": ") {
				t.Errorf("%s of %s: invalid value %v: got %v, want one error for that field", c.keyword, want, c.invalid, found)
			}
		}
	})
	// Count the constraints in the raw CRD, without using crdSchema, to check that the cases above covered all of them.
	unconfirmed := map[string]int{}
	known := strings.Fields("additionalProperties default description format items properties type x-kubernetes-list-map-keys x-kubernetes-map-type " +
		"x-kubernetes-validations") // CEL rules are not part of crdSchema: the translation to policy.Policy checks them
	forEachKeyword(t, func(keyword string, value any) {
		switch list, _ := value.([]any); {
		case slices.Contains(known, keyword) || keyword == "x-kubernetes-list-type" && value != "set":
		case keyword == "required":
			unconfirmed[keyword] += len(list)
		default:
			unconfirmed[keyword]++
		}
	})
	if !maps.Equal(tried, unconfirmed) || tried["maximum"] < 10 || tried["maxItems"] < 6 {
		t.Errorf("tested constraints %v, want %v", tried, unconfirmed)
	}
}

// forEachKeyword calls found for every keyword in the schema of the CRD's spec, recursively.
func forEachKeyword(t *testing.T, found func(keyword string, value any)) {
	var d map[string]any
	if err := yaml.Unmarshal([]byte(deploy.ClusterNetworkPolicies()), &d); err != nil {
		t.Fatal(err)
	}
	in := func(v any, path ...string) any {
		for _, name := range path {
			v = v.(map[string]any)[name]
		}
		return v
	}
	var search func(schema map[string]any)
	search = func(schema map[string]any) {
		for keyword, value := range schema {
			found(keyword, value)
			switch below, _ := value.(map[string]any); keyword {
			case "properties":
				for _, each := range below {
					search(each.(map[string]any))
				}
			case "items":
				search(below)
			}
		}
	}
	for _, version := range in(d, "spec", "versions").([]any) {
		if in(version, "name") == policykube.ClusterVersions()[0] {
			search(in(version, "schema", "openAPIV3Schema", "properties", "spec").(map[string]any))
		}
	}
}

// formatPath formats a field path. Each element is a field name, or "" for a list entry.
func formatPath(path []string) string {
	text := "spec"
	for _, field := range path {
		if field == "" {
			text += "[0]"
		} else {
			text += "." + field
		}
	}
	return text
}

// walkSchema calls found for l and every schema below it, with the path that leads there.
func walkSchema(l *crdSchema, path []string, found func(path []string, l *crdSchema)) {
	found(path, l)
	if l.Items != nil {
		walkSchema(l.Items, append(slices.Clone(path), ""), found)
	}
	for _, name := range slices.Sorted(maps.Keys(l.Properties)) {
		walkSchema(l.Properties[name], append(slices.Clone(path), name), found)
	}
}

// boundaryCase holds a value that just satisfies a schema constraint, and a value that just violates it. errorSuffix is
// appended to the value's field path to give the path of the expected error.
type boundaryCase struct {
	keyword, errorSuffix string
	valid, invalid       any
}

func (s *crdSchema) boundaryCases() []boundaryCase {
	var out []boundaryCase
	add := func(limit string, keeps, breaks any) { out = append(out, boundaryCase{limit, "", keeps, breaks}) }
	entries := func(n int) []any {
		list := make([]any, n)
		for i := range list {
			if list[i] = sampleValue(s.Items, nil, nil); s.Items.Pattern != "" || s.Items.MaxLength != nil {
				list[i] = fmt.Sprintf("x%d.example.com", i)
			}
		}
		return list
	}
	fields := func(n int) map[string]any {
		object := map[string]any{}
		for _, name := range slices.Sorted(maps.Keys(s.Properties))[:n] {
			object[name] = sampleValue(s.Properties[name], nil, nil)
		}
		return object
	}
	if s.MinItems != nil {
		add("minItems", entries(*s.MinItems), entries(*s.MinItems-1))
	}
	if s.MaxItems != nil {
		add("maxItems", entries(*s.MaxItems), entries(*s.MaxItems+1))
	}
	if s.ListType == "set" {
		out = append(out, boundaryCase{"x-kubernetes-list-type", "[1]", []any{"a.example", "b.example"}, []any{"a.example", "a.example"}})
	}
	if s.MinProperties != nil {
		add("minProperties", fields(*s.MinProperties), fields(*s.MinProperties-1))
	}
	if s.MaxProperties != nil {
		add("maxProperties", fields(*s.MaxProperties), fields(*s.MaxProperties+1))
	}
	if s.Minimum != nil {
		add("minimum", *s.Minimum, *s.Minimum-1)
	}
	if s.Maximum != nil {
		add("maximum", *s.Maximum, *s.Maximum+1)
	}
	if s.MaxLength != nil {
		add("maxLength", strings.Repeat("ü", *s.MaxLength), strings.Repeat("ü", *s.MaxLength+1))
	}
	if s.Pattern != "" {
		add("pattern", "a.example", "a..example")
	}
	if len(s.Enum) > 0 {
		add("enum", s.Enum[len(s.Enum)-1], "x"+s.Enum[0])
	}
	for _, name := range s.Required {
		without := sampleValue(s, nil, nil).(map[string]any)
		delete(without, name)
		out = append(out, boundaryCase{"required", "." + name, sampleValue(s, nil, nil), without})
	}
	return out
}

// sampleValue returns a small value that satisfies the schema l. If leaf is not nil, it is placed in that value at the
// given field path.
func sampleValue(l *crdSchema, path []string, leaf any) any {
	switch {
	case len(path) == 0 && leaf != nil:
		return leaf
	case l.Items != nil:
		list := make([]any, 1)
		list[0] = sampleValue(l.Items, pathTail(path), leaf)
		return list
	case l.Minimum != nil:
		return *l.Minimum
	case len(l.Enum) > 0:
		return l.Enum[0]
	case l.Properties == nil:
		return "a.example"
	}
	object := map[string]any{}
	for _, name := range l.Required {
		object[name] = sampleValue(l.Properties[name], nil, nil)
	}
	if len(path) > 0 {
		object[path[0]] = sampleValue(l.Properties[path[0]], pathTail(path), leaf)
	} else if l.MinProperties != nil && len(object) < *l.MinProperties {
		first := slices.Sorted(maps.Keys(l.Properties))[0]
		object[first] = sampleValue(l.Properties[first], nil, nil)
	}
	return object
}

func pathTail(path []string) []string { return path[min(1, len(path)):] }

func violationsOf(l *crdSchema, value any) []string {
	var node yaml.Node
	if err := node.Encode(value); err != nil {
		return []string{err.Error()}
	}
	var found []string
	l.validate("spec", &node, func(field, problem string) { found = append(found, field+": "+problem) })
	return found
}
