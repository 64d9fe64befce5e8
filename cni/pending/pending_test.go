package pending

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/cni"
)

func testKey(id string) cni.Key { return cni.Key{ContainerID: id, IfName: "eth0"} }

func TestPutAndRemoveAreIdempotent(t *testing.T) {
	f := Folder(filepath.Join(t.TempDir(), "run", "pending-del"))
	if keys, err := f.List(); len(keys) != 0 || err != nil {
		t.Errorf("List returned unexpected keys %v or error %v", keys, err)
	}
	for _, id := range []string{"a", "b", "a"} {
		if err := f.Put(testKey(id)); err != nil {
			t.Fatal(err)
		}
	}
	if keys, err := f.List(); len(keys) != 2 || err != nil || !f.Has(testKey("a")) || f.Has(testKey("c")) {
		t.Errorf("List returned unexpected keys %v or error %v", keys, err)
	}
	if info, err := os.Stat(string(f)); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("got mode %v and error %v, want 0700", info.Mode(), err)
	}
	for range 2 {
		if err := f.Remove(testKey("a")); err != nil {
			t.Fatal(err)
		}
	}
	if keys, err := f.List(); len(keys) != 1 || keys[0] != testKey("b") || err != nil {
		t.Errorf("List returned unexpected keys %v or error %v", keys, err)
	}
}

func TestPutRejectsInvalidKeys(t *testing.T) {
	f := Folder(t.TempDir())
	for _, bad := range []cni.Key{{}, {ContainerID: "../x", IfName: "eth0"}, {ContainerID: "a", IfName: "a/b"}, testKey(strings.Repeat("x", 600))} {
		if err := f.Put(bad); err == nil {
			t.Errorf("Put(%v) succeeded, want an error", bad)
		}
	}
}

func TestListReportsInvalidFiles(t *testing.T) {
	f := Folder(t.TempDir())
	if err := f.Put(testKey("a")); err != nil {
		t.Fatal(err)
	}
	whole, err := os.ReadFile(f.path(testKey("a")))
	if err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string]string{
		fileName(testKey("b")): string(whole),
		fileName(testKey("c")): "{",
		"other.json":           `{"containerID":"../..","ifname":"eth0"}`,
		fileName(testKey("d")): `"` + strings.Repeat("x", 2*maxFileBytes) + `"`,
		".x.json.tmp-123":      "half",
	} {
		if err := os.WriteFile(filepath.Join(string(f), name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	keys, err := f.List()
	if len(keys) != 1 || keys[0] != testKey("a") {
		t.Errorf("got keys %v, want only a", keys)
	}
	if err == nil || strings.Count(err.Error(), "read pending DEL") != 4 {
		t.Errorf("got %v, want errors for 4 files", err)
	}
}

func TestPutFailsAtMaxFiles(t *testing.T) {
	f := Folder(t.TempDir())
	for i := range maxFiles {
		if err := os.WriteFile(filepath.Join(string(f), fmt.Sprint(i, fileSuffix)), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := f.Put(testKey("a")); err == nil || !strings.Contains(err.Error(), "1024 are waiting") {
		t.Errorf("got %v, want an error about the limit", err)
	}
}
