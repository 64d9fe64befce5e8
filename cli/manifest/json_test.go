package manifest

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"go.yaml.in/yaml/v3"
)

const jsonWithAllTypes = "{\"a\": [1, -2.5, 1e3, true,\n null, \"yes\", {}\n],\n\"b\":\n {\"c\": []}}"

func TestJSONIsReadLikeYAML(t *testing.T) {
	var want yaml.Node
	if err := yaml.Unmarshal([]byte(jsonWithAllTypes), &want); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want.Content[0], ParseJSON([]byte(jsonWithAllTypes)), cmpopts.IgnoreFields(yaml.Node{}, "Column")); diff != "" {
		t.Error(diff)
	}
}

func TestReadAcceptsJSONThatIsInvalidYAML(t *testing.T) {
	for name, metadata := range map[string]string{
		"control characters": "\"annotations\": {\"a\": \"\x7f\u0080\ufffe\"}",
		"a long key":         `"managedFields": [{"fieldsV1": {"` + strings.Repeat("k", 1100) + `": {}}}]`,
	} {
		found, err := readText(`{"apiVersion": "v1", "kind": "PodList", "items": [{"metadata": {"name": "a", ` + metadata + `}}]}`)
		if err != nil || len(found.Endpoints) != 1 {
			t.Errorf("%s: %d pods, %v", name, len(found.Endpoints), err)
		}
	}
}

func FuzzParseJSON(f *testing.F) {
	f.Add([]byte(jsonWithAllTypes))
	f.Add([]byte(`{"a": [}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		if node := ParseJSON(text); (node != nil) != json.Valid(text) {
			t.Errorf("%q is read as %v", text, node)
		}
	})
}
