package plugin

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/containernetworking/cni/libcni"
	"github.com/containernetworking/cni/pkg/types"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/pending"
)

// TestMain lets the test binary act as other programs. If CNI_COMMAND is set, it runs as kith-cni or as a fake
// delegate, depending on its file name. If agentDirEnv is set, it runs as a fake agent.
func TestMain(m *testing.M) {
	if os.Getenv("CNI_COMMAND") != "" {
		if name := filepath.Base(os.Args[0]); name == cni.Portmap || name == cni.Bandwidth {
			runFakeDelegate(name)
			return
		}
		Main()
		return
	}
	if dir := os.Getenv(agentDirEnv); dir != "" {
		runTestAgent(dir)
		return
	}
	os.Exit(m.Run())
}

const agentDirEnv = "KITH_TEST_AGENT"

// newPluginDir returns a directory in which kith-cni is a symbolic link to the test binary.
func newPluginDir(t *testing.T) string {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := os.Symlink(self, filepath.Join(dir, "kith-cni")); err != nil {
		t.Fatal(err)
	}
	return dir
}

func newConfList(t *testing.T, version, socket string) *libcni.NetworkConfigList {
	t.Helper()
	list, err := libcni.NetworkConfFromBytes([]byte(`{"cniVersion":"` + version + `","name":"kith",
		"plugins":[{"type":"kith-cni","socket":"` + socket + `"}]}`))
	if err != nil {
		t.Fatal(err)
	}
	return list
}

func newRuntimeConf(id, netns string) *libcni.RuntimeConf {
	return &libcni.RuntimeConf{ContainerID: id, NetNS: netns, IfName: "eth0", Args: [][2]string{
		{"IgnoreUnknown", "1"}, {"K8S_POD_NAMESPACE", "ns"}, {"K8S_POD_NAME", id}, {"K8S_POD_UID", "uid-" + id},
	}}
}

func cniErrorCode(t *testing.T, err error) uint {
	t.Helper()
	var cniErr *types.Error
	if err != nil && !errors.As(err, &cniErr) {
		t.Fatalf("got %v, want a CNI error", err)
	}
	if cniErr == nil {
		return 0
	}
	return cniErr.Code
}

func TestPluginRespondsQuicklyWithoutAgent(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "agent.sock")
	runtime := libcni.NewCNIConfigWithCacheDir([]string{newPluginDir(t)}, t.TempDir(), nil)
	ctx, list, conf := context.Background(), newConfList(t, "1.1.0", socket), newRuntimeConf("abc", "/run/netns/unused")
	steps := []struct {
		name string
		do   func() error
		code uint
	}{
		{"ADD", func() error { _, err := runtime.AddNetworkList(ctx, list, conf); return err }, types.ErrTryAgainLater},
		{"STATUS", func() error { return runtime.GetStatusNetworkList(ctx, list) }, types.ErrPluginNotAvailable},
		{"DEL", func() error { return runtime.DelNetworkList(ctx, list, newRuntimeConf("abc", "")) }, 0},
	}
	for _, step := range steps {
		// The machine may be loaded, so take the fastest of several runs, and subtract an allowance for the plugin's
		// process startup time.
		quickest := time.Hour
		for range 4 {
			idle := pluginStartupTime(t)
			start := time.Now()
			if got := cniErrorCode(t, step.do()); got != step.code {
				t.Errorf("%s: code %d, want %d", step.name, got, step.code)
			}
			quickest = min(quickest, time.Since(start)-4*idle)
		}
		if quickest > time.Second {
			t.Errorf("%s took %v, want at most 1s", step.name, quickest)
		}
	}
	keys, err := pending.Dir(filepath.Join(filepath.Dir(socket), cni.PendingDir)).List()
	if err != nil || len(keys) != 1 || keys[0] != (cni.Key{ContainerID: "abc", IfName: "eth0"}) {
		t.Errorf("pending: %v, %v", keys, err)
	}
}

// pluginStartupTime measures how long the plugin takes to start and respond to VERSION.
func pluginStartupTime(t *testing.T) time.Duration {
	t.Helper()
	cmd := exec.Command(filepath.Join(newPluginDir(t), "kith-cni"))
	cmd.Env = []string{"CNI_COMMAND=VERSION", "CNI_PATH=/x"}
	cmd.Stdin = strings.NewReader(`{"cniVersion":"1.1.0","name":"kith"}`)
	start := time.Now()
	if err := cmd.Run(); err != nil {
		t.Fatal(err)
	}
	return time.Since(start)
}

func TestPluginAcceptsOnlySupportedCNIVersions(t *testing.T) {
	runtime := libcni.NewCNIConfig([]string{newPluginDir(t)}, nil)
	info, err := runtime.GetVersionInfo(t.Context(), "kith-cni")
	if err != nil {
		t.Fatal(err)
	}
	if got := strings.Join(info.SupportedVersions(), " "); got != "0.3.1 0.4.0 1.0.0 1.1.0" {
		t.Error(got)
	}
	cmd := exec.Command(filepath.Join(newPluginDir(t), "kith-cni"))
	cmd.Env = []string{"CNI_COMMAND=STATUS", "CNI_PATH=/x"}
	cmd.Stdin = strings.NewReader(`{"cniVersion":"0.1.0","name":"kith"}`)
	if out, err := cmd.Output(); err == nil || !strings.Contains(string(out), `"code": 1`) {
		t.Errorf("CNI 0.1.0: got %s, %v; want error code 1", out, err)
	}
}
