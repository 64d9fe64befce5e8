package kind

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
)

// publicImage is the default node image of the pinned kind version.
const publicImage = "kindest/node:v1.37.0@sha256:a1ed56cfb0e7b93589bdf97c8cd566405a265939e3620fc4f5de89adff580ae5"

// dockerEngine describes how to reach a Docker engine, and the settings that its clusters need.
type dockerEngine struct {
	env []string
	// toolDirs are searched for programs before PATH.
	toolDirs []string
	// kindPrefix is prepended to kind's command line, to run kind in the network namespace where the engine publishes
	// container ports.
	kindPrefix []string
	// apiServerAddress goes into kind's configuration.
	apiServerAddress string
}

// canStartEngine reports whether this process can start a private Docker engine.
func canStartEngine() bool { return runtime.GOOS == "linux" && os.Geteuid() == 0 }

func userEngine() dockerEngine { return dockerEngine{} }

// check returns an error unless the engine responds.
func (e dockerEngine) check(ctx context.Context) error {
	if _, err := e.runDocker(ctx, "version", "--format", "{{.Server.Version}}"); err != nil {
		return fmt.Errorf("cannot use Docker (start it and give this user access, or run sudo make demo, which needs no Docker): %w", err)
	}
	return nil
}

func (e dockerEngine) isResponding(ctx context.Context) bool { return e.check(ctx) == nil }

func (e dockerEngine) runDocker(ctx context.Context, args ...string) (string, error) {
	return runCommand(e.command(ctx, e.lookPath("docker"), args...))
}

// runKind runs the kind binary at the path program. It uses kindPrefix, because kind looks for free ports in its own
// network namespace.
func (e dockerEngine) runKind(ctx context.Context, program string, args ...string) (string, error) {
	line := slices.Concat(e.kindPrefix, []string{program}, args)
	return runCommand(e.command(ctx, line[0], line[1:]...))
}

func (e dockerEngine) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = append(os.Environ(), e.env...)
	return cmd
}

// lookPath returns the path of a program in the engine's tool directories, or its bare name if it is not there.
func (e dockerEngine) lookPath(program string) string {
	for _, dir := range e.toolDirs {
		path := filepath.Join(dir, program)
		if info, err := os.Stat(path); err == nil && !info.IsDir() {
			return path
		}
	}
	return program
}

// slowHostPatches returns kubeadm patches that let a cluster start on a busy machine with a slow disk. They disable
// fsync, because a test cluster need not survive a power loss.
//
// kind writes kubeadm's v1beta3 for Kubernetes below 1.36, and v1beta4 from then on. A patch with an apiVersion applies
// only to that version, and only v1beta4 has timeouts. A patch without one applies to both. It must give extraArgs as a
// map, which kind converts to the list of v1beta4 (pkg/internal/patch in kind).
func slowHostPatches() []string {
	const timeouts = `
apiVersion: kubeadm.k8s.io/v1beta4
timeouts:
  controlPlaneComponentHealthCheck: 10m0s
  discovery: 10m0s
  etcdAPICall: 5m0s
  kubeletHealthCheck: 10m0s
  kubernetesAPICall: 5m0s
  tlsBootstrap: 10m0s
`
	return []string{
		"kind: InitConfiguration" + timeouts,
		"kind: JoinConfiguration" + timeouts,
		// Disable leader election. On a busy machine, a controller that renews its lease too late exits, and no
		// EndpointSlice is written until it has restarted.
		`kind: ClusterConfiguration
etcd: {local: {extraArgs: {unsafe-no-fsync: 'true'}}}
controllerManager: {extraArgs: {leader-elect: 'false'}}
scheduler: {extraArgs: {leader-elect: 'false'}}
`,
	}
}

func (e dockerEngine) overrides(ctx context.Context, name string) configOverrides {
	add := configOverrides{name: name, apiServerAddress: e.apiServerAddress, patches: slowHostPatches()}
	// Ask the engine for the cgroup version, because it may run in a virtual machine. The kubeadm of Kubernetes
	// 1.30 does not know failCgroupV1, and drops it with a warning.
	if version, _ := e.runDocker(ctx, "info", "--format", "{{.CgroupVersion}}"); strings.TrimSpace(version) != "2" {
		add.patches = append(add.patches, "kind: KubeletConfiguration\nfailCgroupV1: false\n")
	}
	return add
}
