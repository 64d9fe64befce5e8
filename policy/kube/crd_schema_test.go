package kube

import (
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	policyv1alpha2 "sigs.k8s.io/network-policy-api/apis/v1alpha2"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/deploy"
)

// TestCRDSchemaMatchesGoTypes checks that the bundled ClusterNetworkPolicy CRD is from the experimental channel,
// defines the watched versions, and has exactly the fields that the agent reads.
func TestCRDSchemaMatchesGoTypes(t *testing.T) {
	var d struct {
		Metadata struct{ Annotations map[string]string }
		Spec     struct {
			Versions []struct {
				Name   string
				Schema struct{ OpenAPIV3Schema map[string]any }
			}
		}
	}
	if err := yaml.Unmarshal([]byte(deploy.ClusterNetworkPolicies()), &d); err != nil {
		t.Fatal(err)
	}
	if channel := d.Metadata.Annotations["policy.networking.k8s.io/channel"]; channel != "experimental" {
		t.Errorf("got CRD channel %s, want experimental, which has node peers", channel)
	}
	read := map[string]bool{}
	collectTypeFields(reflect.TypeFor[policyv1alpha2.ClusterNetworkPolicySpec](), "spec", read)
	var versions []string
	for _, v := range d.Spec.Versions {
		versions = append(versions, v.Name)
		defined := map[string]bool{}
		collectSchemaFields(v.Schema.OpenAPIV3Schema["properties"].(map[string]any)["spec"].(map[string]any), "spec", defined)
		if diff := cmp.Diff(slices.Sorted(maps.Keys(read)), slices.Sorted(maps.Keys(defined))); diff != "" {
			t.Errorf("%s (-read +defined):\n%s", v.Name, diff)
		}
	}
	slices.Reverse(versions)
	if diff := cmp.Diff(ClusterVersions(), versions); diff != "" {
		t.Errorf("versions, the newest first (-watched +defined):\n%s", diff)
	}
}

// collectTypeFields adds the JSON paths of all fields of t, recursively, to the set paths.
func collectTypeFields(t reflect.Type, prefix string, paths map[string]bool) {
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice:
		collectTypeFields(t.Elem(), prefix, paths)
	case reflect.Struct:
		for i := range t.NumField() {
			name, _, _ := strings.Cut(t.Field(i).Tag.Get("json"), ",")
			paths[prefix+"."+name] = true
			collectTypeFields(t.Field(i).Type, prefix+"."+name, paths)
		}
	}
}

// collectSchemaFields adds the paths of all properties of an OpenAPI schema, recursively, to the set paths.
func collectSchemaFields(schema map[string]any, prefix string, paths map[string]bool) {
	if items, ok := schema["items"].(map[string]any); ok {
		collectSchemaFields(items, prefix, paths)
	}
	properties, _ := schema["properties"].(map[string]any)
	for name, below := range properties {
		paths[prefix+"."+name] = true
		collectSchemaFields(below.(map[string]any), prefix+"."+name, paths)
	}
}
