package host

import (
	"os"
	"slices"
	"testing"

	"github.com/kithnet/kith/internal/config"
)

func TestRuntimeDirectoriesAreComparedAfterResolvingLinks(t *testing.T) {
	n := newRunnerWithFiles(t, map[string]string{
		"/snap/7964/containerd.toml":   "[plugins.cri.cni]\nbin_dir = '/snap/7964/opt/cni/bin'\nconf_dir = '/snap/7964/cni-network'",
		"/snap/7964/cni-network/other": "",
		"/snap/7000/cni-network/other": "",
	})
	if err := os.Symlink("7964", n.hostPath("/snap/current")); err != nil {
		t.Fatal(err)
	}
	for configured, want := range map[string]string{"/snap/current": "/snap/current", "/snap/7000": "/snap/7964"} {
		n.cfg.CNI = config.CNI{BinDir: configured + "/opt/cni/bin", ConfDir: configured + "/cni-network"}
		r := n.readRuntimeConfig("/snap/7964/containerd.toml")
		if !slices.Equal(r.BinDirs, []string{want + "/opt/cni/bin"}) || r.ConfDir != want+"/cni-network" {
			t.Errorf("with %s configured: got %+v, want directories in %s", configured, r, want)
		}
	}
}
