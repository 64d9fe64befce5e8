//go:build e2e

package olderruntime

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/debian"
	"github.com/kithnet/kith/e2e/image"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// childDirEnv is set in the child process that runs in new namespaces. It names the directory of programs and images.
const childDirEnv = "KITH_TEST_OLDER_RUNTIME"

const containerdConfig = `version = 2
root = "/var/lib/containerd"
state = "/run/containerd"
[grpc]
  address = "/run/containerd/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = %q
  restrict_oom_score_adj = true
  disable_cgroup = true
  disable_apparmor = true
  [plugins."io.containerd.grpc.v1.cri".containerd]
    snapshotter = "native"
    [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
      runtime_type = "io.containerd.runc.v2"
      [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
        BinaryName = %q
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = %q
    conf_dir = %q
`

// TestPodNetworkWorksOnOldContainerd checks that containerd 1.6, which supports only CNI 1.0.0, can set up and tear
// down a pod's network.
func TestPodNetworkWorksOnOldContainerd(t *testing.T) {
	if dir := os.Getenv(childDirEnv); dir != "" {
		runNode(t, dir)
		return
	}
	dir := t.TempDir()
	collectFiles(t, dir)
	cmd := exec.Command("/proc/self/exe", "-test.run=^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), childDirEnv+"="+dir)
	// When PID 1 of the new PID namespace exits, the kernel kills all its descendants, including the shims.
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNET | unix.CLONE_NEWNS, Cloneflags: unix.CLONE_NEWPID, Pdeathsig: syscall.SIGKILL}
	out, err := cmd.CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		t.Errorf("run the test in new namespaces, which needs root: %v", err)
	}
}

// collectFiles fills a directory with everything that runs in the namespaces: bin, cni, agent.test, pause.tar and
// index.tar.
func collectFiles(t *testing.T, dir string) {
	t.Helper()
	builder, err := artifacts.New(os.Stderr)
	fixture.MustDo(t, "artifacts", err)
	set, err := builder.ClusterSet(t.Context(), artifacts.Tests)
	fixture.MustDo(t, "artifacts", err)
	fixture.MustDo(t, "Debian's containerd", debian.Unpack(t.Context(), "containerd", dir))
	fixture.MustDo(t, "index", image.WriteIndex(dir+"/index.tar", "example.com/two:v1", map[string]image.Image{
		"amd64": {Files: []image.File{{Path: "/etc/motd", Text: "amd64"}}}, "arm64": {Files: []image.File{{Path: "/etc/motd", Text: "arm64"}}},
	}))
	root, err := artifacts.RepoRoot()
	fixture.MustDo(t, "checkout", err)
	runCommand(t, "go", "-C", root, "build", "-o", dir+"/cni/kith-cni", "./cmd/kith-cni")
	runCommand(t, "go", "-C", root, "test", "-c", "-tags", "kernel", "-o", dir+"/agent.test", "./cni/plugin")
	for name, path := range map[string]string{
		"cni/kith-portmap": filepath.Join(set.CNI(), "portmap"), "cni/kith-bandwidth": filepath.Join(set.CNI(), "bandwidth"),
		"cni/loopback": filepath.Join(set.CNI(), "loopback"), "bin/runc": set.Bin("runc"), "bin/runc-clamp": set.Bin("runc-clamp"),
		"pause.tar": filepath.Join(set.Images(), "pause.tar"),
		// A test in cni/conflist checks that this is the list with every CNI version, as after a runtime downgrade.
		"net.d/05-kith.conflist": filepath.Join(root, "cni", "conflist", "testdata", "default.conflist"),
	} {
		fixture.MustDo(t, name, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755))
		runCommand(t, "cp", path, filepath.Join(dir, name))
	}
}

// runNode acts as a node. It starts containerd and an agent without policy and mesh, and runs a pod.
func runNode(t *testing.T, dir string) {
	fixture.MustDo(t, "own mounts", unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""))
	fixture.MustDo(t, "own /proc", unix.Mount("proc", "/proc", "proc", 0, ""))
	for _, path := range []string{"/run", "/var/lib"} {
		fixture.MustDo(t, "own "+path, unix.Mount("tmpfs", path, "tmpfs", 0, ""))
	}
	runCommand(t, "ip", "link", "set", "lo", "up")
	runCommand(t, "ip", "addr", "add", "192.0.2.1/32", "dev", "lo")
	path := filepath.Join(dir, "usr/bin") + ":" + filepath.Join(dir, "bin") + ":" + os.Getenv("PATH")
	fixture.MustDo(t, "path", os.Setenv("PATH", path))
	fixture.MustDo(t, "configuration", os.WriteFile(dir+"/config.toml", fmt.Appendf(nil, containerdConfig, artifacts.PauseImage, dir+"/bin/runc-clamp", dir+"/cni", dir+"/net.d"), 0o600))
	fixture.MustDo(t, "link the agent's directory", os.Symlink("node/run", "/run/kith"))
	startDaemon(t, []string{"KITH_TEST_AGENT=/run/node"}, dir+"/agent.test")
	startDaemon(t, nil, dir+"/usr/bin/containerd", "--config", dir+"/config.toml")
	conn, err := grpc.NewClient("unix:///run/containerd/containerd.sock", grpc.WithTransportCredentials(insecure.NewCredentials()))
	fixture.MustDo(t, "dial containerd", err)
	runtime := cri.NewRuntimeServiceClient(conn)
	pollUntilSuccess(t, "containerd's network", func(ctx context.Context) error { return networkReady(ctx, runtime) })
	pollUntilSuccess(t, "the agent", func(context.Context) error {
		c, err := net.Dial("unix", "/run/kith/agent.sock")
		if err == nil {
			_ = c.Close()
		}
		return err
	})
	runCommand(t, dir+"/usr/bin/ctr", "-n", "k8s.io", "images", "import", "--snapshotter", "native", dir+"/pause.tar")
	runCommand(t, dir+"/usr/bin/ctr", "-n", "k8s.io", "images", "import", "--all-platforms", "--no-unpack", dir+"/index.tar")
	if images := runCommand(t, dir+"/usr/bin/ctr", "-n", "k8s.io", "images", "ls"); !strings.Contains(images, "linux/amd64,linux/arm64") {
		t.Errorf("no image for two architectures:\n%s", images)
	}
	checkPodLifecycle(t, runtime)
}

func networkReady(ctx context.Context, runtime cri.RuntimeServiceClient) error {
	status, err := runtime.Status(ctx, &cri.StatusRequest{})
	if err != nil {
		return err
	}
	for _, c := range status.Status.Conditions {
		if !c.Status {
			return errors.New(c.Message)
		}
	}
	return nil
}

func checkPodLifecycle(t *testing.T, runtime cri.RuntimeServiceClient) {
	version, err := runtime.Version(t.Context(), &cri.VersionRequest{})
	fixture.MustDo(t, "version", err)
	if !strings.HasPrefix(strings.TrimPrefix(version.RuntimeVersion, "v"), "1.") {
		t.Errorf("got %s %s, want version 1.x", version.RuntimeName, version.RuntimeVersion)
	}
	pod, err := runtime.RunPodSandbox(t.Context(), &cri.RunPodSandboxRequest{Config: &cri.PodSandboxConfig{
		Metadata: &cri.PodSandboxMetadata{Name: "p", Namespace: "ns", Uid: "u"}, Linux: &cri.LinuxPodSandboxConfig{},
	}})
	fixture.MustDo(t, "run pod", err)
	status, err := runtime.PodSandboxStatus(t.Context(), &cri.PodSandboxStatusRequest{PodSandboxId: pod.PodSandboxId})
	fixture.MustDo(t, "status", err)
	address := status.Status.Network.Ip
	if len(status.Status.Network.AdditionalIps) != 1 {
		t.Errorf("the pod has %v, want an address of each family", status.Status.Network)
	}
	runCommand(t, "ping", "-c1", "-W20", address)
	_, err = runtime.StopPodSandbox(t.Context(), &cri.StopPodSandboxRequest{PodSandboxId: pod.PodSandboxId})
	fixture.MustDo(t, "stop pod", err)
	_, err = runtime.RemovePodSandbox(t.Context(), &cri.RemovePodSandboxRequest{PodSandboxId: pod.PodSandboxId})
	fixture.MustDo(t, "remove pod", err)
	if left := runCommand(t, "ip", "-o", "link"); strings.Contains(left, "kith-") {
		t.Errorf("left behind:\n%s", left)
	}
	t.Logf("%s %s: %s", version.RuntimeName, version.RuntimeVersion, address)
}

// startDaemon starts a program that runs until the test ends.
func startDaemon(t *testing.T, env []string, args ...string) {
	t.Helper()
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = append(os.Environ(), env...)
	cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
	fixture.MustDo(t, "start "+args[0], cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
}

// pollUntilSuccess calls check until it succeeds, and fails the test after three minutes.
func pollUntilSuccess(t *testing.T, what string, check func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	for {
		err := check(ctx)
		if err == nil {
			return
		}
		select {
		case <-ctx.Done():
			t.Fatalf("%s: %v", what, err)
		case <-time.After(50 * time.Millisecond):
		}
	}
}

func runCommand(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), args[0], args[1:]...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}
