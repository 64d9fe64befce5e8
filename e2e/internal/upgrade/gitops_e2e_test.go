//go:build e2e

package upgrade

import (
	"encoding/json"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/yaml"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// testAtomicValues checks that the API server stores each atomic value exactly as the manifest has it. Argo CD
// predicts a server-side apply by replacing such a value as a whole, so a default inside it can look like a change.
func (s guardedServer) testAtomicValues(t *testing.T) {
	text, err := os.ReadFile(s.manifest)
	fixture.Must(t, err)
	manifest := string(text)
	const manager = "argocd-controller"
	out, err := s.tryRun(t, manifest, "apply", "--server-side", "--force-conflicts", "--field-manager="+manager, "--dry-run=server",
		"--show-managed-fields", "-o=json", "-f=-")
	fixture.Must(t, err)
	var list struct{ Items []map[string]any }
	fixture.Must(t, json.Unmarshal([]byte(out), &list))
	documents := yaml.NewYAMLToJSONDecoder(strings.NewReader(manifest))
	for _, item := range list.Items {
		var written, fields map[string]any
		for written == nil { // a document may have only comments
			fixture.Must(t, documents.Decode(&written))
		}
		stored := unstructured.Unstructured{Object: item}
		for _, entry := range stored.GetManagedFields() {
			if entry.Manager == manager {
				text, err := entry.FieldsV1.MarshalJSON()
				fixture.Must(t, err)
				fixture.Must(t, json.Unmarshal(text, &fields))
			}
		}
		compareManagedFields(t, stored.GetKind()+"/"+stored.GetName(), fields, written, item)
	}
	if err := documents.Decode(new(any)); err != io.EOF {
		t.Errorf("got only %d objects from the API server, want all of the manifest's objects", len(list.Items))
	}
}

// compareManagedFields compares two values at each leaf of a FieldsV1 tree. An atomic value is one leaf.
func compareManagedFields(t *testing.T, path string, fields map[string]any, written, stored any) {
	if len(fields) == 0 {
		if diff := cmp.Diff(written, stored); diff != "" {
			t.Errorf("%s: write the value as the API server stores it (-manifest +stored):\n%s", path, diff)
		}
	}
	for step, children := range fields {
		children, _ := children.(map[string]any)
		compareManagedFields(t, path+" "+step, children, childAt(t, written, step), childAt(t, stored, step))
	}
}

// childAt follows one step of a FieldsV1 tree: a field, or the key of a list item. It returns nil for the other steps,
// which only state that a value exists.
func childAt(t *testing.T, parent any, step string) any {
	switch kind, name, _ := strings.Cut(step, ":"); kind {
	case "f":
		object, _ := parent.(map[string]any)
		return object[name]
	case "k":
		var key map[string]any
		fixture.Must(t, json.Unmarshal([]byte(name), &key))
		items, _ := parent.([]any)
		for _, item := range items {
			matches := true
			for field, value := range key {
				matches = matches && childAt(t, item, "f:"+field) == value
			}
			if matches {
				return item
			}
		}
	}
	return nil
}
