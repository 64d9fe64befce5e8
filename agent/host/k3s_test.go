package host

import "testing"

func TestBundledContainerdIsPreferredToDockers(t *testing.T) {
	const (
		k3sConfig = "/agent/etc/containerd/config.toml"
		mounts    = "/proc/self/mountinfo"
		rootfs    = "30 1 0:40 / /run/k3s/containerd/io.containerd.runtime.v2.task/k8s.io/1f/rootfs rw shared:9 - overlay overlay " +
			"rw,lowerdir=/x,upperdir=/data/k3s/agent/containerd/io.containerd.snapshotter.v1.overlayfs/snapshots/2/fs,workdir=/y\n"
	)
	confDir := func(dir string) string { return "plugins.cri.cni.conf_dir = '" + dir + "'" }
	erased := []string{"containerd "}
	for _, tt := range []struct {
		name    string
		process []string
		files   map[string]string
		want    string
	}{
		{"k3s without a cni section", erased, map[string]string{k3sDefaultDataDir + k3sConfig: ""}, "/etc/cni/net.d"},
		{"k3s with a template", erased, map[string]string{k3sDefaultDataDir + k3sConfig: confDir("/k3s")}, "/k3s"},
		{"k3s with a moved data directory", erased, map[string]string{
			mounts: "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n" + rootfs, k3sDefaultDataDir + k3sConfig: confDir("/old"), "/data/k3s" + k3sConfig: confDir("/new"),
		}, "/new"},
		{"k3s with an unknown data directory", erased, nil, "the configuration of k3s's containerd is not at " + k3sDefaultDataDir + k3sConfig},
		{"RKE2", []string{"containerd", "-c", "/rke2" + k3sConfig}, map[string]string{"/rke2" + k3sConfig: confDir("/rke2")}, "/rke2"},
		{"MicroK8s", []string{"/snap/containerd", "--config", "/var/snap/microk8s/7/c.toml"}, map[string]string{"/var/snap/microk8s/7/c.toml": confDir("/snap")}, "/snap"},
	} {
		r := newRunnerWithFiles(t, tt.files).detectRuntime([][]string{{"/usr/bin/containerd"}, tt.process})
		if got := r.ConfDir + r.Error; got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}
