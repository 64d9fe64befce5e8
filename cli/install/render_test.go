package install

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

// TestSettingsRoundTripThroughConfigMap checks that the settings of an installation can be read back from its
// ConfigMap.
func TestSettingsRoundTripThroughConfigMap(t *testing.T) {
	for _, file := range []string{"", "# only comments\n", `{"wireguard": {"rotation": "off"}}`, "---\r\nwireguard:\r\n  rotation: off\r\npodCIDRs: [10.0.0.0/8]"} {
		for _, migration := range []*Migration{nil, {Interfaces: []string{"flannel.1"}, Nodes: []string{"007", "true"}}} {
			text, err := CheckConfig("kith.yaml", []byte(file))
			if err != nil {
				t.Fatal(err)
			}
			want, got := Settings{Config: text, Migration: migration}, Settings{}
			objects, err := Render(want)
			for _, u := range objects {
				if stored, ok, _ := unstructured.NestedString(u.Object, "data", configKey); ok {
					got.Config, got.Migration, err = splitConfig(stored)
				}
				selector, _, _ := unstructured.NestedString(u.Object, "spec", "template", "spec", "nodeSelector", MigratedLabel)
				if u.GetKind() == "DaemonSet" && (selector != "") != (migration != nil) {
					t.Errorf("%s: selector %q with migration %v", kindAndName(u), selector, migration)
				}
			}
			if diff := cmp.Diff(want, got); err != nil || diff != "" {
				t.Errorf("%q: %v\n%s", file, err, diff)
			}
		}
	}
}

func TestCheckConfigRejectsUnknownKeysAndMigration(t *testing.T) {
	for text, want := range map[string]string{
		"config:\n  logLevel: debug":                   "my.yaml:1: config",
		"migration: {interfaces: [eth0], nodes: [n1]}": "my.yaml: remove the section migration",
	} {
		if _, err := CheckConfig("my.yaml", []byte(text)); !strings.HasPrefix(fmt.Sprint(err), want) {
			t.Errorf("%q: got %v, want %s", text, err, want)
		}
	}
}

func TestImageRepositoryExcludesTagAndDigest(t *testing.T) {
	for image, want := range map[string]string{
		"host:5000/kith": "host:5000/kith", "host:5000/kith:v1@sha256:00": "host:5000/kith", ManifestImage(): "ghcr.io/kithnet/kith",
	} {
		if got := Repository(image); got != want {
			t.Errorf("%s: got %s, want %s", image, got, want)
		}
	}
}

func TestNewerOrForeignCRDIsKept(t *testing.T) {
	objects, err := Render(Settings{})
	if err != nil {
		t.Fatal(err)
	}
	shipped := objects[0]
	for _, tt := range []struct {
		annotation, value string
		keep              bool
	}{
		{"policy.networking.k8s.io/bundle-version", "v0.1.0", false},
		{"policy.networking.k8s.io/bundle-version", "v0.10.0", true},
		{"argocd.argoproj.io/sync-options", "", true},
	} {
		live := shipped.DeepCopy()
		if err := unstructured.SetNestedField(live.Object, tt.value, "metadata", "annotations", tt.annotation); err != nil || (Installation{}).shouldKeepCRD(live, shipped) != tt.keep {
			t.Errorf("%s=%q: got error %v or the wrong decision, want keep=%t", tt.annotation, tt.value, err, tt.keep)
		}
	}
}
