package host

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/agent/installrecord"
)

// addReleasedState adds the state files that a release has written to files, under dir.
func addReleasedState(t *testing.T, files map[string]string, dir, release string) {
	t.Helper()
	sources := map[string]string{"ipam/addresses": "../../cni/ipam/testdata/released/" + release + "/addresses"}
	for _, path := range listMatching("../../overlay/disk/testdata/"+release, "*") {
		sources[filepath.Base(path)] = path
	}
	if len(sources) < 6 {
		t.Fatalf("release %s has only the fixtures %v", release, sources)
	}
	for name, source := range sources {
		data, err := os.ReadFile(source)
		if err != nil {
			t.Fatal(err)
		}
		files[filepath.Join(dir, name)] = string(data)
	}
	files[dir+"/ipam/lock"], files[dir+"/.wireguard.keys.tmp-123"] = "", "3\n"
}

// cleanFiles runs the part of the cleanup that concerns files, and returns the files that remain.
func (t *taskRunner) cleanFiles(test *testing.T) (left []string) {
	test.Helper()
	record, err := t.loadAndExtendRecord([]byte("Kith's loopback"))
	if err == nil {
		err = t.removeKithFiles(record)
	}
	if err == nil {
		err = t.deleteRecord(record)
	}
	if err == nil {
		err = filepath.WalkDir(t.root, func(path string, e fs.DirEntry, err error) error {
			if err == nil && e.Type().IsRegular() {
				left = append(left, strings.TrimPrefix(path, t.root))
			}
			return err
		})
	}
	if err != nil {
		test.Fatal(err)
	}
	return left
}

func (t *taskRunner) saveRecord(test *testing.T, r installrecord.Record) {
	test.Helper()
	dir := t.hostPath(installrecord.Dir)
	if err := errors.Join(os.MkdirAll(dir, 0o755), r.Save(dir)); err != nil {
		test.Fatal(err)
	}
}

func TestCleanupRemovesOnlyKithsFilesFromRecordedDirectories(t *testing.T) {
	const snap = "/var/snap/microk8s/"
	foreign := []string{
		"/data/db", "/data/ipam/leases", "/etc/pki/mesh", "/etc/pki/signing.key", "/opt/cni/bin/loopback", "/opt/cni/bin/portmap",
		"/run/shared/agent.sock", "/run/shared/wireguard/wg0.sock", "/var/lib/kith/backup.tar", snap + "2/net.d/10-calico.conflist",
	}
	for _, release := range []string{"81b3b15", "75ce8d8", "c242c0ec"} {
		files := map[string]string{
			"/opt/cni/bin/kith-cni": "", "/old/bin/kith-portmap": "", "/old/bin/loopback": "an older loopback", "/var/lib/kith/signing.key": "truncated",
			"/data/wireguard.keys.damaged": "3", "/data/ipam/addresses.damaged": "", installrecord.Dir + "/record.damaged": "",
			snap + "1/net.d/05-kith.conflist": "{}", snap + "2/net.d/05-kith.conflist": `{"plugins": [{"type": "kith-cni", "socket": "/run/shared/agent.sock"}]}`,
			"/run/shared/kith-dns-answers.json": "{}", "/run/shared/wireguard/handover/kith0.lock": "", "/run/shared/pending-del/" + strings.Repeat("a", 64) + ".json": "{}",
		}
		for _, name := range foreign {
			files[name] = strings.Repeat("A", 43) + "=\n" // the format of Kith's signing key
		}
		addReleasedState(t, files, "/data", release)
		n := newRunnerWithFiles(t, files)
		if err := os.Symlink("2", n.hostPath(snap, "current")); err != nil {
			t.Fatal(err)
		}
		n.saveRecord(t, installrecord.Record{
			ActiveStateDir: "/data", StateDirs: []string{"/", "/etc/pki", "/data"}, BinDirs: []string{"/old/bin"}, ConfDirs: []string{snap + "current/net.d"},
			LoopbackDigests: []string{installrecord.Digest([]byte("an older loopback"))},
		})
		if diff := cmp.Diff(foreign, n.cleanFiles(t)); diff != "" || !n.result.VerifiedClean || !n.result.FoundInstallRecord {
			t.Errorf("%s: %+v (-want +got):\n%s", release, n.result, diff)
		}
	}
}

func TestCleanupIsUnverifiedIfKeysMayRemain(t *testing.T) {
	damaged := newRunnerWithFiles(t, map[string]string{installrecord.Dir + "/record": `{"stateDirs": ["/da`})
	corruptKey := newRunnerWithFiles(t, map[string]string{"/data/wireguard.keys": "3\nc+bMZo5k"})
	corruptKey.saveRecord(t, installrecord.Record{ActiveStateDir: "/data", StateDirs: []string{"/data"}})
	for note, n := range map[string]*taskRunner{"was damaged": damaged, "kept /data/wireguard.keys": corruptKey} {
		if n.cleanFiles(t); n.result.VerifiedClean || !strings.Contains(strings.Join(n.result.Notes, "\n"), note) {
			t.Errorf("want an unverified result with the note %q, got %+v", note, n.result)
		}
	}
}

func TestKeepStateKeepsKeysAndTheirRecord(t *testing.T) {
	files := map[string]string{"/opt/cni/bin/kith-cni": ""}
	addReleasedState(t, files, "/data", "c242c0ec")
	n := newRunnerWithFiles(t, files)
	n.KeepState = true
	n.saveRecord(t, installrecord.Record{ActiveStateDir: "/data", StateDirs: []string{"/data"}})
	left := n.cleanFiles(t)
	if !slices.Contains(left, "/data/signing.key") || !slices.Contains(left, installrecord.Dir+"/record") || slices.Contains(left, "/opt/cni/bin/kith-cni") {
		t.Errorf("left %q", left)
	}
}
