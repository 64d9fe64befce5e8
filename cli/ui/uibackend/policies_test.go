package uibackend

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/internal/kithtest"
)

// TestPolicyDescriptionsMatchGolden checks the text that describes each kind of peer, port and action.
func TestPolicyDescriptionsMatchGolden(t *testing.T) {
	found, err := manifest.Read(manifest.Source{Paths: []string{"testdata/policies.yaml"}})
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	lines := json.NewEncoder(&out)
	lines.SetIndent("", "  ")
	if err := lines.Encode(describePolicies(found.Cluster)); err != nil {
		t.Fatal(err)
	}
	kithtest.Golden(t, "testdata/policies.golden", out.String())
}
