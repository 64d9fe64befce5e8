package host

import (
	"bufio"
	"fmt"
	"os"
	"regexp"
	"slices"

	"github.com/kithnet/kith/internal/nodetask"
)

const k3sDefaultDataDir = "/var/lib/rancher/k3s"

// k3sRootfsPattern matches the mountinfo line of a container's root file system under k3s's containerd, and captures
// k3s's data directory.
var k3sRootfsPattern = regexp.MustCompile(` /run/k3s/containerd/.*[ ,]upperdir=(/[^ ,]*)/agent/containerd/`)

// isK3sContainerd reports whether a command line is that of k3s's containerd. That program is the k3s binary, whose
// process title library (gspt) erases the arguments and appends a space to the name.
func isK3sContainerd(args []string) bool { return slices.Equal(args, []string{"containerd "}) }

// k3sDataDir returns the data directory of k3s. An unprivileged pod cannot read the executable or open files of k3s's
// processes, so the directory is taken from the mounts of their containers. With a snapshotter that does not use
// overlayfs, the result is the default directory.
func (t *taskRunner) k3sDataDir() string {
	mounts, err := os.Open(t.hostPath("/proc/self/mountinfo"))
	if err != nil {
		return k3sDefaultDataDir
	}
	defer func() { _ = mounts.Close() }()
	for lines := bufio.NewScanner(mounts); lines.Scan(); {
		if m := k3sRootfsPattern.FindStringSubmatch(lines.Text()); m != nil {
			return m[1]
		}
	}
	return k3sDefaultDataDir
}

// readK3sRuntimeConfig reads the configuration that k3s writes for its containerd at every start. Unlike for other
// runtimes, a missing file does not mean that the defaults apply, but that the data directory is elsewhere.
func (t *taskRunner) readK3sRuntimeConfig() nodetask.Runtime {
	file := t.k3sDataDir() + "/agent/etc/containerd/config.toml"
	if _, err := os.Stat(t.hostPath(file)); err != nil {
		return nodetask.Runtime{Error: fmt.Sprintf("the configuration of k3s's containerd is not at %s", file)}
	}
	return t.readRuntimeConfig(file)
}
