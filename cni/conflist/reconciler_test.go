package conflist

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/containernetworking/cni/libcni"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
)

const listWithChainedPlugin = `{"cniVersion":"1.0.0","cniVersions":["1.0.0","1.1.0"],"plugins":[{"type":"kith-cni"},{"type":"mesh","id":9007199254740993}]}`

// mergeCases maps the content of an existing file to the CNI version and plugin types that the merged list must have.
var mergeCases = map[string]string{
	``:                        "1.1.0 kith-cni",
	`{"plugins":[null,3,{}]}`: "1.1.0 kith-cni",
	`{"cniVersion":"0.4.0","plugins":[{"type":"kith-cni"}]}`: "1.1.0 kith-cni",
	listWithChainedPlugin:                                         "1.0.0 kith-cni mesh",
	"\ufeff" + listWithChainedPlugin:                              "1.0.0 kith-cni mesh",
	`{"cniVersion":"0.4.0","plugins":[{"type":"old"}]}`:           "0.4.0 kith-cni old",
	`{"plugins":[{"type":"a"},{"type":"kith-cni"},{"type":"b"}]}`: "1.0.0 a kith-cni b",
	`{"cniVersion":"1.1.0","plugins":[{"type":"kith-cni"},{"type":"kith-portmap"},{"type":"kith-bandwidth"},{"type":"b"}]}`: "1.0.0 kith-cni b",
}

func versionAndPlugins(data []byte) string {
	list, err := libcni.NetworkConfFromBytes(data)
	if err != nil {
		return err.Error()
	}
	text := list.CNIVersion
	for _, p := range list.Plugins {
		text += " " + p.Network.Type
	}
	return text
}

func writeAtomically(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path+".new", []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(path+".new", path); err != nil {
		t.Fatal(err)
	}
}

func TestMergeKeepsChainedPluginsAndCompatibleVersion(t *testing.T) {
	for existing, want := range mergeCases {
		got, err := merge([]byte(existing), cni.DefaultSocket, allVersions())
		if err != nil || versionAndPlugins(got) != want || existing == listWithChainedPlugin && !bytes.Contains(got, []byte("9007199254740993")) {
			t.Errorf("%s became %s, want %s: %v", existing, got, want, err)
		}
	}
}

// FuzzMerge checks that any input merges to a list that calls Kith, and that the result is not rewritten again even
// after another program has reformatted it.
func FuzzMerge(f *testing.F) {
	for existing := range mergeCases {
		f.Add([]byte(existing))
	}
	f.Fuzz(func(t *testing.T, existing []byte) {
		merged, err := merge(existing, cni.DefaultSocket, allVersions())
		if err != nil && strings.Contains(err.Error(), "limit") {
			return
		}
		var compact bytes.Buffer
		if err != nil || json.Compact(&compact, merged) != nil || !callsKith(pluginEntries(decodeObject(merged))) {
			t.Fatalf("got %s: %v", merged, err)
		}
		if again, err := merge(compact.Bytes(), cni.DefaultSocket, allVersions()); err != nil || !bytes.Equal(again, compact.Bytes()) {
			t.Errorf("%s was rewritten as %s: %v", &compact, again, err)
		}
	})
}

func TestUnreadableConflistIsReported(t *testing.T) {
	large, fifo := t.TempDir(), t.TempDir()
	writeAtomically(t, filepath.Join(large, FileName), strings.Repeat(" ", maxConfigBytes+1))
	if err := syscall.Mkfifo(filepath.Join(fifo, FileName), 0o600); err != nil {
		t.Fatal(err)
	}
	for dir, want := range map[string]string{large: "limit of 1 MiB", fifo: "not a regular file"} {
		k := Reconciler{Log: slog.New(slog.DiscardHandler), Dir: dir, Socket: cni.DefaultSocket}
		k.reconcile()
		if p := k.Problems(); len(p) != 1 || p[0].Code != agentapi.CodeCNIConfigNotWritten || !strings.Contains(p[0].Detail, want) {
			t.Errorf("got %v, want %q", p, want)
		}
	}
}

func TestCNIConfigThatTakesPrecedenceOverKithIsDetected(t *testing.T) {
	for _, c := range []struct {
		name, text string
		want       int
	}{
		{"05-cilium.conflist", `{"plugins":[{"type":"cilium-cni"}]}`, 1},
		{"00-broken.json", `{`, 1},
		{"05-cilium.conflist.bak", `{}`, 0},
		{"10-flannel.conflist", `{}`, 0},
		{"00-multus.conf", `{"type":"multus","delegates":[` + listWithChainedPlugin + `]}`, 0},
		{"00-multus.conf", `{"type":"multus","delegates":[{"type":"calico"}]}`, 1},
		{"00-multus.conf", `{"type":"multus-shim","clusterNetwork":"/host/etc/cni/net.d/05-kith.conflist"}`, 0},
		{"00-multus.conf", `{"type":"multus-shim","clusterNetwork":"/host/etc/cni/net.d/10-calico.conflist"}`, 1},
		{"00-multus.conf", `{"type":"multus","clusterNetwork":"kith"}`, 0},
	} {
		dir := t.TempDir()
		writeAtomically(t, filepath.Join(dir, c.name), c.text)
		if got, err := shadowingFiles(dir); err != nil || len(got) != c.want {
			t.Errorf("%s %s: got %v, want %d files: %v", c.name, c.text, got, c.want, err)
		}
	}
}

func TestConflistIsRestoredAndShadowingFilesAreReported(t *testing.T) {
	k := &Reconciler{Log: slog.New(slog.DiscardHandler), Dir: t.TempDir(), Socket: cni.DefaultSocket}
	k.Runtime = func() string { return "containerd://2.1.0" }
	done := make(chan error)
	go func() { done <- k.Run(t.Context()) }()
	t.Cleanup(func() { <-done })
	listPath, other := filepath.Join(k.Dir, FileName), filepath.Join(k.Dir, "05-cilium.conflist")
	await := func(what, want string) {
		t.Helper()
		kithtest.Eventually(t, what, func() bool { data, _ := os.ReadFile(listPath); return versionAndPlugins(data) == want })
	}
	remove := func(path string) {
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
	}
	await("the list is written", "1.1.0 kith-cni")
	writeAtomically(t, listPath, listWithChainedPlugin)
	await("the version is lowered", "1.0.0 kith-cni mesh")
	remove(listPath)
	await("the deleted list is restored", "1.0.0 kith-cni mesh")
	writeAtomically(t, listPath, "{")
	await("the damaged list is restored", "1.0.0 kith-cni mesh")
	if saved, err := os.ReadFile(listPath + ".invalid"); string(saved) != "{" {
		t.Errorf("got backup %q and error %v, want the damaged list", saved, err)
	}
	writeAtomically(t, listPath, `{"plugins":[{"type":"kith-cni"}]}`)
	await("a removed plugin stays removed", "1.1.0 kith-cni")
	writeAtomically(t, other, "{}")
	kithtest.Eventually(t, "the other file is reported", func() bool { return strings.Contains(fmt.Sprint(k.Problems()), other) })
	remove(other)
	kithtest.Eventually(t, "the problem clears", func() bool { return len(k.Problems()) == 0 })
}

// listOfRelease639240e9 offers CNI 1.1.0 to every runtime, and allows GC.
const listOfRelease639240e9 = `{"cniVersion":"1.0.0","cniVersions":["1.0.0","1.1.0"],"name":"kith","disableCheck":true,
	"plugins":[{"type":"kith-cni","capabilities":{"bandwidth":true,"portMappings":true}}]}`

func TestUpgradeDisablesGCInExistingList(t *testing.T) {
	for _, existing := range []string{"", listOfRelease639240e9, listWithChainedPlugin} {
		k := Reconciler{Log: slog.New(slog.DiscardHandler), Dir: t.TempDir(), Socket: cni.DefaultSocket}
		path := filepath.Join(k.Dir, FileName)
		writeAtomically(t, path, existing)
		k.reconcile()
		if list, err := libcni.NetworkConfFromFile(path); err != nil || !list.DisableGC {
			t.Errorf("%s: disableGC is not set (%v): behind Multus, a restart of CRI-O would detach every pod", existing, err)
		}
	}
}

func TestNewestCNIVersionIsOfferedOnlyToRuntimesThatReadIt(t *testing.T) {
	for runtime, want := range map[string]string{
		"containerd://1.6.20~ds1": "1.0.0", "containerd://1.7.27-k3s1": "1.0.0", "containerd://2.0.0": "1.1.0",
		"containerd://v2.1.4+unknown": "1.1.0", "containerd://10.0.0": "1.1.0",
		"cri-o://1.9.0": "1.0.0", "cri-o://1.30.14": "1.0.0", "cri-o://1.31.0-5.rhaos4.18": "1.1.0", "cri-o://2.0.0": "1.1.0",
		"docker://28.1.1": "1.0.0", "containerd://Unknown": "1.0.0", "containerd://3": "1.0.0", "": "1.0.0",
	} {
		k := Reconciler{Log: slog.New(slog.DiscardHandler), Dir: t.TempDir(), Socket: cni.DefaultSocket, Runtime: func() string { return runtime }}
		writeAtomically(t, filepath.Join(k.Dir, FileName), listOfRelease639240e9)
		k.reconcile()
		if got := versionAndPlugins(k.lastValidList); got != want+" kith-cni" {
			t.Errorf("runtime %q: got %s, want %s", runtime, got, want)
		}
	}
}

func TestConflistFollowsChangeOfRuntime(t *testing.T) {
	var runtime atomic.Value
	runtime.Store("")
	changed := make(chan struct{})
	k := &Reconciler{
		Log: slog.New(slog.DiscardHandler), Dir: t.TempDir(), Socket: cni.DefaultSocket,
		Runtime: func() string { return runtime.Load().(string) }, RuntimeChanged: changed,
	}
	done := make(chan error)
	go func() { done <- k.Run(t.Context()) }()
	t.Cleanup(func() { <-done })
	for _, step := range [][2]string{{"containerd://2.1.0", "1.1.0"}, {"containerd://1.7.27", "1.0.0"}} {
		runtime.Store(step[0])
		kithtest.Eventually(t, "the reconciler receives the signal", func() bool {
			select {
			case changed <- struct{}{}:
				return true
			default:
				return false
			}
		})
		kithtest.Eventually(t, "the list has version "+step[1], func() bool {
			data, _ := os.ReadFile(filepath.Join(k.Dir, FileName))
			return versionAndPlugins(data) == step[1]+" kith-cni"
		})
	}
}
