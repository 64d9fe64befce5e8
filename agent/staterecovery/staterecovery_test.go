package staterecovery

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/agent/installrecord"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay/disk"
)

// damages returns ways in which a power loss or a failing disk changes a file's content.
func damages() map[string]func([]byte) []byte {
	return map[string]func([]byte) []byte{
		"zeros":     func(b []byte) []byte { return make([]byte, len(b)) },
		"empty":     func([]byte) []byte { return nil },
		"truncated": func(b []byte) []byte { return b[:len(b)/2] },
		"garbled":   func(b []byte) []byte { b[len(b)/2] ^= 0x80; return b },
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func changeFile(t *testing.T, path string, change func([]byte) []byte) []byte {
	t.Helper()
	data, err := os.ReadFile(path)
	must(t, err)
	data = change(data)
	must(t, os.WriteFile(path, data, 0o600))
	return data
}

func stateFileNames() []string {
	return []string{"signing.key", "wireguard.keys", "claim", "mesh", "preshared", "api-server", "rotation-request", installrecord.FileName}
}

func secretFileNames() []string {
	return []string{"signing.key", "wireguard.keys", "mesh", "preshared"}
}

// newStateDir returns a directory with all files in stateFileNames.
func newStateDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	must(t, os.CopyFS(dir, os.DirFS("../../overlay/disk/testdata/c242c0ec")))
	must(t, errors.Join(disk.Dir(dir).SaveAPIServer(nil), disk.Dir(dir).SaveRotationRequest(7), loadState(dir)))
	return dir
}

// loadState opens the files in dir as a starting agent does.
func loadState(dir string) error {
	_, _, err := LoadKeys(disk.Dir(dir))
	return errors.Join(err, installrecord.Update(dir, func(r *installrecord.Record) { r.AddConfig(config.Default()) }))
}

func TestDamagedStateFileIsKeptReplacedAndReported(t *testing.T) {
	for _, name := range stateFileNames() {
		for kind, damage := range damages() {
			t.Run(name+"/"+kind, func(t *testing.T) {
				dir := newStateDir(t)
				path := filepath.Join(dir, name)
				want := changeFile(t, path, damage)
				if slices.Contains(secretFileNames(), name) {
					want = nil
				}
				must(t, os.Chtimes(path, time.Time{}, time.Unix(1, 0)))
				must(t, errors.Join(loadState(dir), loadState(dir))) // a restart must not replace the evidence
				if got, err := os.ReadFile(path + ".damaged"); err != nil || !bytes.Equal(got, want) {
					t.Errorf("got the damaged file %q (%v), want %q", got, err, want)
				}
				if got := Problems(time.Now(), dir); len(got) != 1 || got[0].Object != "file "+path {
					t.Errorf("got the problems %v, want one about %s", got, path)
				}
				if got := Problems(time.Now().Add(problems.Of(agentapi.CodeStateDamaged).Retention), dir); len(got) != 0 {
					t.Errorf("got the problems %v a day later, want none", got)
				}
			})
		}
	}
}

// TestKeysInDamagedFilesOfEarlierAgentAreErased covers what v0.8.0 left behind, and a crash after the rename.
func TestKeysInDamagedFilesOfEarlierAgentAreErased(t *testing.T) {
	dir, setAside := newStateDir(t), time.Now().Add(-48*time.Hour).Truncate(time.Second)
	for _, name := range secretFileNames() {
		keys, err := os.ReadFile(filepath.Join(dir, name))
		path := filepath.Join(dir, name+".damaged")
		must(t, errors.Join(err, os.WriteFile(path, keys, 0o600), os.Chtimes(path, time.Time{}, setAside)))
	}
	must(t, loadState(dir))
	for _, name := range secretFileNames() {
		info, err := os.Stat(filepath.Join(dir, name+".damaged"))
		must(t, err)
		if info.Size() > 0 || !info.ModTime().Equal(setAside) {
			t.Errorf("%s: got %d bytes from %v, want none, and the time %v", info.Name(), info.Size(), info.ModTime(), setAside)
		}
	}
}

func TestStateFileOfNewerFormatIsNotDamage(t *testing.T) {
	for _, name := range stateFileNames() {
		dir := newStateDir(t)
		path := filepath.Join(dir, name)
		want := "kith " + strings.Replace(name, "record", "install-record", 1) + " 2 " + strings.Repeat("0", 64) + "\n{}"
		must(t, os.WriteFile(path, []byte(want), 0o600))
		if err := loadState(dir); err == nil && strings.Contains(name, ".key") {
			t.Errorf("%s: got new keys, want an error", name)
		}
		got, _ := os.ReadFile(path)
		if found := Problems(time.Now(), dir); string(got) != want || len(found) > 0 {
			t.Errorf("%s: got %q and the problems %v, want the file unchanged and no problem", name, got, found)
		}
	}
}

func FuzzParseCachedResult(f *testing.F) {
	f.Add([]byte(`{"containerId":"a","ifName":"eth0","cniArgs":[["K8S_POD_NAMESPACE","n"],["K8S_POD_NAME","p"]],` +
		`"result":{"interfaces":[{"name":"eth0","sandbox":"/s"}],"ips":[{"interface":0,"address":"10.1.0.2/32"},{"interface":0},{}]}}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		a, ok := parseCachedResult(data)
		for _, addr := range a.Addresses {
			if ok && (!addr.IsValid() || a.Netns == "") {
				t.Errorf("got %+v, want valid IPs and a network namespace", a)
			}
		}
	})
}
