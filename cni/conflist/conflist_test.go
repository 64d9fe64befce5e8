package conflist

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/containernetworking/cni/libcni"
	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/kithtest"
)

func TestRenderMatchesGoldenFiles(t *testing.T) {
	for name, socket := range map[string]string{"default": cni.DefaultSocket, "socket": "/run/other.sock"} {
		got, err := render(socket, allVersions())
		if err != nil {
			t.Fatal(err)
		}
		kithtest.Golden(t, filepath.Join("testdata", name+".conflist"), string(got))
		list, err := libcni.NetworkConfFromBytes(got)
		if err != nil {
			t.Fatalf("libcni cannot parse the list: %v", err)
		}
		var first struct{ CNIVersion string }
		if err := json.Unmarshal(got, &first); err != nil || list.CNIVersion != "1.1.0" || first.CNIVersion != "1.0.0" {
			t.Errorf("got version %s with cniVersions and %s without (error %v), want 1.1.0 and 1.0.0", list.CNIVersion, first.CNIVersion, err)
		}
	}
}

// TestConflistIsValidDespiteOutdatedReferencePlugins checks that the configuration list does not refer to a
// distribution's outdated portmap and bandwidth binaries. A runtime requires every listed plugin to support the list's
// CNI version.
func TestConflistIsValidDespiteOutdatedReferencePlugins(t *testing.T) {
	src, dir := t.TempDir(), t.TempDir()
	plugin := func(path, versions string) {
		script := fmt.Sprintf("#!/bin/sh\necho '{\"cniVersion\":\"1.0.0\",\"supportedVersions\":[%s]}'\n", versions)
		if err := os.WriteFile(path, []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for binary, name := range map[string]string{"kith-cni": "kith-cni", "portmap": cni.Portmap, "bandwidth": cni.Bandwidth} {
		plugin(filepath.Join(dir, binary), `"0.3.1","1.0.0"`)
		plugin(filepath.Join(src, binary), `"1.0.0","1.1.0"`)
		if err := Install(filepath.Join(src, binary), dir, name); err != nil {
			t.Fatal(err)
		}
	}
	data, err := render(cni.DefaultSocket, allVersions())
	if err != nil {
		t.Fatal(err)
	}
	list, err := libcni.NetworkConfFromBytes(data)
	if err != nil {
		t.Fatal(err)
	}
	if !list.DisableCheck {
		t.Error("disableCheck is false: a runtime that starts while the agent is down would recreate its pods")
	}
	if _, err := libcni.NewCNIConfig([]string{dir}, nil).ValidateNetworkList(t.Context(), list); err != nil {
		t.Error(err)
	}
}

func dirEntryNames(t *testing.T, dir string) []string {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	var all []string
	for _, e := range entries {
		all = append(all, e.Name())
	}
	return all
}

func TestWriteIsIdempotentAndKeepsOtherFiles(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "net.d")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	other := filepath.Join(dir, "10-other.conflist")
	if err := os.WriteFile(other, []byte("theirs"), 0o644); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, FileName)
	if err := os.WriteFile(path, []byte("old"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := writeList(dir); err != nil {
		t.Fatal(err)
	}
	first, err := os.Stat(path)
	if err != nil || first.Mode().Perm() != 0o644 {
		t.Errorf("got file %v and error %v, want mode 0644", first, err)
	}
	if err := writeList(dir); err != nil {
		t.Fatal(err)
	}
	if second, err := os.Stat(path); err != nil || !os.SameFile(first, second) {
		t.Error("updateList replaced an up-to-date file")
	}
	if diff := cmp.Diff([]string{FileName, "10-other.conflist"}, dirEntryNames(t, dir)); diff != "" {
		t.Error(diff)
	}
	if data, _ := os.ReadFile(other); string(data) != "theirs" {
		t.Error("updateList changed another plugin's file")
	}
}

func TestInstallReplacesOnlyOutdatedKithBinaries(t *testing.T) {
	src, dir := t.TempDir(), filepath.Join(t.TempDir(), "bin")
	for _, name := range []string{"kith-cni", "portmap"} {
		if err := os.WriteFile(filepath.Join(src, name), []byte("ours"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := installMissing(filepath.Join(src, "portmap"), dir, "portmap"); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"kith-cni", "portmap"} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, name), []byte("there"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if err := Install(filepath.Join(src, "kith-cni"), dir, "kith-cni"); err != nil {
		t.Fatal(err)
	}
	if err := Install(filepath.Join(src, "portmap"), dir, cni.Portmap); err != nil {
		t.Fatal(err)
	}
	if err := installMissing(filepath.Join(src, "portmap"), dir, "portmap"); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"kith-cni": "ours", "portmap": "there", cni.Portmap: "ours"} {
		if got, _ := os.ReadFile(filepath.Join(dir, name)); string(got) != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
	if info, err := os.Stat(filepath.Join(dir, "kith-cni")); err != nil || info.Mode().Perm() != 0o755 {
		t.Errorf("got mode %v and error %v, want 0755", info.Mode(), err)
	}
	if diff := cmp.Diff([]string{"kith-cni", cni.Portmap, "portmap"}, dirEntryNames(t, dir)); diff != "" {
		t.Error(diff)
	}
	before, err := os.Stat(filepath.Join(dir, "kith-cni"))
	if err != nil {
		t.Fatal(err)
	}
	if err := Install(filepath.Join(src, "kith-cni"), dir, "kith-cni"); err != nil {
		t.Fatal(err)
	}
	if after, err := os.Stat(filepath.Join(dir, "kith-cni")); err != nil || !os.SameFile(before, after) {
		t.Error("Install replaced an up-to-date binary, which would fail on a full disk")
	}
	if err := Install(filepath.Join(src, "none"), dir, "none"); err == nil {
		t.Error("Install of a missing binary succeeded")
	}
}

// writeList writes a list that offers every CNI version.
func writeList(dir string) error {
	_, _, err := updateList(dir, cni.DefaultSocket, allVersions(), nil)
	return err
}
