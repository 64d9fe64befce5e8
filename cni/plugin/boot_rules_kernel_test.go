//go:build kernel

package plugin

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/kithnet/kith/cni/bootload"
	"github.com/kithnet/kith/internal/kithtest"
)

func saveBootRules(t *testing.T, script string) {
	t.Helper()
	dir := filepath.Dir(bootload.RulesPath)
	if err := syscall.Mount("tmpfs", filepath.Dir(dir), "tmpfs", 0, ""); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.Mkdir(dir, 0o755), os.WriteFile(bootload.RulesPath, []byte(script), 0o600)); err != nil {
		t.Fatal(err)
	}
}

func TestStatusLoadsTheSavedRulesWithoutAnAgent(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.1.0")
	n.stopAgent(t, syscall.SIGKILL)
	saveBootRules(t, "add table inet "+bootload.GuardTable+"\n")
	if err := n.runtime.GetStatusNetworkList(t.Context(), n.confList); err == nil {
		t.Error("got a ready network without an agent, want an error")
	}
	if out, err := exec.Command("nft", "list", "table", "inet", bootload.GuardTable).CombinedOutput(); err != nil {
		t.Errorf("got %v: %s, want the saved table", err, out)
	}
}

func TestDamagedBootRulesDoNotFailAnAdd(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.1.0")
	saveBootRules(t, "damaged\n")
	n.addPod(t, "aaa", kithtest.Sandbox(t))
}

// Without the unit, containerd 1 first calls the plugin on a drained node with an ADD.
func TestLoadAtAnAddDoesNotCoverTheBoot(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.0.0")
	saveBootRules(t, "add table inet "+bootload.GuardTable+"\n")
	n.addPod(t, "aaa", kithtest.Sandbox(t))
	outcome, err := bootload.Loader{RulesPath: bootload.RulesPath, RunDir: filepath.Join(n.dir, "run")}.Finish()
	if err != nil || !strings.Contains(string(outcome), "before the kubelet started pods") {
		t.Errorf("got the outcome %q (%v), want one that tells of the late load", outcome, err)
	}
}
