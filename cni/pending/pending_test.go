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
	d := Dir(filepath.Join(t.TempDir(), "run", "pending-del"))
	if keys, err := d.List(); len(keys) != 0 || err != nil {
		t.Errorf("List returned unexpected keys %v or error %v", keys, err)
	}
	for _, id := range []string{"a", "b", "a"} {
		if err := d.Put(testKey(id)); err != nil {
			t.Fatal(err)
		}
	}
	if keys, err := d.List(); len(keys) != 2 || err != nil || !d.Has(testKey("a")) || d.Has(testKey("c")) {
		t.Errorf("List returned unexpected keys %v or error %v", keys, err)
	}
	if info, err := os.Stat(string(d)); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("got mode %v and error %v, want 0700", info.Mode(), err)
	}
	for range 2 {
		if err := d.Remove(testKey("a")); err != nil {
			t.Fatal(err)
		}
	}
	if keys, err := d.List(); len(keys) != 1 || keys[0] != testKey("b") || err != nil {
		t.Errorf("List returned unexpected keys %v or error %v", keys, err)
	}
}

func TestPutRejectsInvalidKeys(t *testing.T) {
	d := Dir(t.TempDir())
	for _, bad := range []cni.Key{{}, {ContainerID: "../x", IfName: "eth0"}, {ContainerID: "a", IfName: "a/b"}, testKey(strings.Repeat("x", 600))} {
		if err := d.Put(bad); err == nil {
			t.Errorf("Put(%v) succeeded, want an error", bad)
		}
	}
}

func TestListReportsInvalidFiles(t *testing.T) {
	d := Dir(t.TempDir())
	if err := d.Put(testKey("a")); err != nil {
		t.Fatal(err)
	}
	whole, err := os.ReadFile(d.path(testKey("a")))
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
		if err := os.WriteFile(filepath.Join(string(d), name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	keys, err := d.List()
	if len(keys) != 1 || keys[0] != testKey("a") {
		t.Errorf("got keys %v, want only a", keys)
	}
	if err == nil || strings.Count(err.Error(), "read pending DEL") != 4 {
		t.Errorf("got %v, want errors for 4 files", err)
	}
}

func TestPutFailsAtMaxFiles(t *testing.T) {
	d := Dir(t.TempDir())
	for i := range maxFiles {
		if err := os.WriteFile(filepath.Join(string(d), fmt.Sprint(i, fileSuffix)), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := d.Put(testKey("a")); err == nil || !strings.Contains(err.Error(), "1024 are waiting") {
		t.Errorf("got %v, want an error about the limit", err)
	}
}
