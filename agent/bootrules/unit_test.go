package bootrules

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/cni/bootload"
)

func testUnit() Unit {
	return Unit{Conflist: "/etc/cni/net.d/05-kith.conflist", Plugin: "/opt/cni/bin/kith-cni", RunDir: "/run/kith"}
}

func writeFile(t *testing.T, path, content string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must(t, os.WriteFile(path, []byte(content), 0o755))
}

const administratorsUnit = "/etc/systemd/system/kith-boot.service"

func newSystemdHost(t *testing.T) (root string) {
	root = t.TempDir()
	writeFile(t, root+administratorsUnit, "by hand")
	return root
}

func expectUnit(t *testing.T, root string, want bool) {
	t.Helper()
	target, _ := os.Readlink(root + UnitLink)
	if isEnabled, exists := target == UnitPath, bootload.ReadFile(root+UnitPath) != ""; isEnabled != want || exists != want {
		t.Errorf("got a unit: %t, and its link: %t; want %t", exists, isEnabled, want)
	}
}

func TestUnitIsInstalledAndRemovedBesideTheAdministrators(t *testing.T) {
	root := newSystemdHost(t)
	for range 2 {
		must(t, testUnit().Install(root))
		expectUnit(t, root, true)
	}
	for range 2 {
		must(t, RemoveUnit(root))
		expectUnit(t, root, false)
	}
	if got := bootload.ReadFile(root + administratorsUnit); got != "by hand" {
		t.Errorf("got %q in the administrator's unit, want it unchanged", got)
	}
}

func TestHostWithoutSystemdGetsNoFile(t *testing.T) {
	root := t.TempDir()
	must(t, testUnit().Install(root))
	must(t, RemoveUnit(root))
	if entries, err := os.ReadDir(root); len(entries) > 0 || err != nil {
		t.Errorf("got the files %v (%v), want none", entries, err)
	}
}

func TestMaskedUnitStaysMasked(t *testing.T) {
	root := newSystemdHost(t)
	must(t, os.Symlink("/dev/null", root+UnitPath))
	must(t, testUnit().Install(root))
	must(t, RemoveUnit(root))
	if target, err := os.Readlink(root + UnitPath); target != "/dev/null" {
		t.Errorf("got the link %q (%v), want the mask", target, err)
	}
}

func TestPathThatNeedsQuotingGetsNoUnit(t *testing.T) {
	root, unit := newSystemdHost(t), testUnit()
	must(t, unit.Install(root))
	unit.Plugin = "/opt/my plugins/kith-cni"
	if err := unit.Install(root); err == nil || !strings.Contains(err.Error(), unit.Plugin) {
		t.Errorf("got %v, want an error that names the path", err)
	}
	expectUnit(t, root, false)
}

// The test runs the unit's command with all paths moved into a temporary directory.
func TestUnitRemovesItselfWhenKithIsGone(t *testing.T) {
	unit := testUnit()
	for _, missing := range []string{"", bootload.RulesPath, unit.Conflist, unit.Plugin} {
		root := newSystemdHost(t)
		must(t, unit.Install(root))
		for _, path := range []string{bootload.RulesPath, unit.Conflist, unit.Plugin} {
			if path != missing {
				writeFile(t, root+path, "#!/bin/sh\necho \"$@\"\n")
			}
		}
		_, script, _ := strings.Cut(bootload.ReadFile(root+UnitPath), "ExecStart=-/bin/sh -c '")
		script, _, _ = strings.Cut(script, "'")
		out, err := exec.Command("sh", "-c", strings.ReplaceAll(script, " /", " "+root+"/")).CombinedOutput()
		must(t, err)
		if hasLoaded := string(out) == bootload.Command+" "+root+unit.RunDir+"\n"; hasLoaded != (missing == "") {
			t.Errorf("without %q: got the output %q", missing, out)
		}
		expectUnit(t, root, missing == "")
	}
}
