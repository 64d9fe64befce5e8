package artifacts

import (
	"io"
	"os"
	"strings"
	"testing"
)

func TestUnknownVariantIsRefusedWithTheChoices(t *testing.T) {
	b := &Builder{Cache: t.TempDir(), Module: "..", Progress: io.Discard}
	for variant, want := range map[Variant]string{
		{Kubernetes: "1.3"}:   `"1.3": want one of 1.30, `,
		{Datastore: "sqlite"}: `"sqlite": want etcd or kine`,
	} {
		if _, err := b.VariantSet(t.Context(), Demo, variant); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want an error with %q", variant, err, want)
		}
	}
}

func TestNewestModuleMatchesPinnedVersion(t *testing.T) {
	content, err := os.ReadFile("../upstream/newest/go.mod")
	if want := "k8s.io/kubernetes " + newestKubernetesVersion + " "; err != nil || !strings.Contains(string(content), want) {
		t.Errorf("e2e/upstream/newest/go.mod does not have %q, which versions.go specifies (%v)", want, err)
	}
}
