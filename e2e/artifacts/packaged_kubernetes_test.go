package artifacts

import (
	"io"
	"os"
	"path/filepath"
	"testing"
)

func TestPackagedKubernetesIsCompiledIfMicromambaFails(t *testing.T) {
	bin := t.TempDir()
	if err := os.WriteFile(filepath.Join(bin, "micromamba"), []byte("#!/bin/sh\necho conda-forge is unreachable >&2\nexit 1\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	t.Setenv("KITH_CACHE", t.TempDir())
	t.Setenv(downloadsEnv, "off")
	t.Setenv(kubernetesEnv, "packaged")
	b, err := New(io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	if path := b.findPackagedKubernetes(t.Context(), "kubelet"); path != "" {
		t.Errorf("got the path %q, want none, so that Kubernetes is compiled", path)
	}
}
