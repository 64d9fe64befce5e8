package host

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/config"
)

func newRunnerWithFiles(t testing.TB, files map[string]string) *taskRunner {
	t.Helper()
	n := &taskRunner{root: t.TempDir(), cfg: config.Default()}
	for name, text := range files {
		if err := os.MkdirAll(filepath.Dir(n.hostPath(name)), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(n.hostPath(name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return n
}

func runtimeConfigFiles() map[string]string {
	return map[string]string{
		"/etc/containerd/config.toml": "version = 2\n[plugins.\"io.containerd.grpc.v1.cri\".cni]\n  bin_dir = \"/usr/lib/cni/\"\n  # conf_dir = \"/no\"\n",
		"/v3.toml":                    "imports = ['conf.d/*.toml', '/v3.toml']\n[plugins.'io.containerd.cri.v1.runtime'.cni]\nbin_dir = ''\nbin_dirs = [\n'/a',\n'/b']\n",
		"/conf.d/1.toml":              "plugins.'io.containerd.cri.v1.runtime'.cni.conf_dir = '/imported'",
		"/etc/crio/crio.conf.d/10":    "[crio.network]\nnetwork_dir = '/crio/'\nplugin_dirs = ['/usr/libexec/cni']",
		"/broken.toml":                "[plugins",
	}
}

func TestCNIDirectoriesAreReadFromRuntimeConfig(t *testing.T) {
	n := newRunnerWithFiles(t, runtimeConfigFiles())
	for commands, want := range map[string]string{
		"/usr/bin/containerd":                     "[/usr/lib/cni] /etc/cni/net.d",
		"containerd --config=/v3.toml":            "[/a /b] /imported",
		"containerd -c /v3.toml;containerd -c /x": "[/opt/cni/bin] /etc/cni/net.d",
		"crio":                             "[/usr/libexec/cni] /crio",
		"containerd --config /broken.toml": "[] read /broken.toml",
		"containerd-shim-runc-v2;dockerd":  "[] found no containerd",
	} {
		var processes [][]string
		for command := range strings.SplitSeq(commands, ";") {
			processes = append(processes, strings.Fields(command))
		}
		r := n.detectRuntime(processes)
		if got := fmt.Sprint(r.BinDirs, " ", r.ConfDir, r.Error); !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %s, want %s", commands, got, want)
		}
	}
}

// FuzzRuntime checks that any runtime configuration file yields either both CNI directories or an error.
func FuzzRuntime(f *testing.F) {
	for _, text := range runtimeConfigFiles() {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		text = strings.ReplaceAll(text, "..", "") // keep imported paths inside the test's directory
		r := newRunnerWithFiles(t, map[string]string{"/v3.toml": text}).readRuntimeConfig("/v3.toml")
		if known := len(r.BinDirs) > 0 && r.ConfDir != ""; known == (r.Error != "") {
			t.Errorf("%+v", r)
		}
	})
}

func TestOtherPluginsCNIConfigsAreDetected(t *testing.T) {
	const dir = "/etc/cni/net.d/"
	all, shadowing := newRunnerWithFiles(t, map[string]string{
		dir + "00-multus.conf": `{"delegates": [{"type": "kith-cni"}]}`, dir + "05-cilium.conflist": "{}", dir + "05-kith.conflist": "{}",
		dir + "10-flannel.conflist": "{}", dir + "99-loopback.conf": `{"type": "loopback"}`, dir + "calico-kubeconfig": "",
	}).cniConfigs()
	if got := fmt.Sprint(all, shadowing); got != "[05-cilium.conflist 10-flannel.conflist] [05-cilium.conflist]" {
		t.Error(got)
	}
}
