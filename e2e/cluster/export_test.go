package cluster

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

func TestShellExportAddsOnlyKubectlAndKithToPath(t *testing.T) {
	c := &Cluster{dir: filepath.Join(t.TempDir(), "a user's cache")}
	if err := os.Mkdir(c.dir, 0o755); err != nil {
		t.Fatal(err)
	}
	export, err := c.ShellExports("/somewhere/kith")
	if err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command("sh", "-c", export+`; ls "${PATH%%:*}"; echo "$KUBECONFIG"`).CombinedOutput()
	if want := "kith\nkubectl\n" + c.Kubeconfig() + "\n"; err != nil || string(out) != want {
		t.Errorf("got %q (%v), want %q", out, err, want)
	}
}
