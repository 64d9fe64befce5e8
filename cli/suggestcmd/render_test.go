package suggestcmd

import (
	"fmt"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/labels"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/policy"
)

// TestYAMLQuotesLabelValuesThatLookLikeOtherTypes checks that label values that look like booleans, numbers or null
// remain strings for kubectl.
func TestYAMLQuotesLabelValuesThatLookLikeOtherTypes(t *testing.T) {
	for _, value := range []string{"yes", "on", "n", "true", "1", "1e3", "null", ""} {
		text, err := new(Renderer).Manifests([]policy.Policy{{Subject: labels.SelectorFromSet(labels.Set{"app": value})}}, "")
		if err != nil {
			t.Fatal(err)
		}
		got, err := yaml.YAMLToJSON(text)
		if want := fmt.Sprintf(`{"app":%q}`, value); err != nil || !strings.Contains(string(got), want) {
			t.Errorf("got %s (%v), want %s", got, err, want)
		}
	}
}
