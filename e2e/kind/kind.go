// Package kind starts real kind clusters, using only the go command and Debian packages.
//
// Up takes a standard kind configuration file and an artifacts.Builder. It returns a running cluster, with a kubeconfig
// that works from this machine, and methods that run commands on its nodes.
//
// Up is for tests. It starts a private Docker engine from unpacked Debian packages, in separate network and mount
// namespaces, and builds the node image from debootstrap and the artifacts. QuickStart is for users: it uses their
// engine and kind's public node image.
//
// Invariants:
//   - The private engine's network namespace has no default route, so no packet leaves a cluster through the host.
//   - An engine started by Up adds only one veth to the host's network namespace, for access to the API servers.
//   - Nothing is installed as a service.
//   - Down stops only what Up started, by recorded PID, and leaves only the cache.
package kind

import (
	"bytes"
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/artifacts"
)

// runDir holds the files that exist only while clusters are running.
const runDir = "/run/kith-kind"

const (
	// TestClusterName is the name of the cluster that this package's tests start.
	TestClusterName = "kith-e2e"
	// TestLockDir has the lock of that name. It is outside the cache, because the private engine serves the whole machine.
	TestLockDir = "/run"
)

// Cluster is a running kind cluster.
type Cluster struct {
	Name string

	engine      dockerEngine
	kindPath    string
	kubectlPath string // kubectl of the same version as the nodes; if empty, the control plane node's is used
	kubeconfig  string
	outsideIPs  []netip.Addr
}

// Up creates a cluster with the given name from a kind configuration file. Its nodes are NotReady, because they have no
// CNI plugin yet.
func Up(ctx context.Context, b *artifacts.Builder, name, configFile string) (*Cluster, error) {
	unlock, err := lockRunDir()
	if err != nil {
		return nil, err
	}
	defer unlock()
	program, err := b.Program(ctx, "kind")
	if err != nil {
		return nil, err
	}
	set, err := b.ClusterSet(ctx, artifacts.Tests)
	if err != nil {
		return nil, err
	}
	engine, image, err := startPrivateEngine(ctx, b, set)
	if err != nil {
		return nil, err
	}
	c := &Cluster{Name: name, engine: engine, kindPath: program, kubectlPath: set.Bin("kubectl"), kubeconfig: kubeconfigPath(name)}
	b.Logf("creating kind cluster %s", name)
	if err := c.create(ctx, configFile, image, preloadedImagesPatch); err != nil {
		return nil, fmt.Errorf("kind cluster %s: %w", name, err)
	}
	if err := c.startOutside(ctx, b); err != nil {
		return nil, fmt.Errorf("kind cluster %s: %w", name, err)
	}
	return c, nil
}

// preloadedImagesPatch makes any release of kubeadm use the etcd and the CoreDNS that the node image of Up contains.
const preloadedImagesPatch = `kind: ClusterConfiguration
etcd: {local: {imageTag: ` + artifacts.EtcdImageTag + `}}
dns: {imageTag: ` + artifacts.CoreDNSImageTag + `}
`

func (c *Cluster) create(ctx context.Context, configFile, image string, kubeadmPatches ...string) error {
	file, err := os.ReadFile(configFile)
	if err != nil {
		return err
	}
	overrides := c.engine.overrides(ctx, c.Name)
	overrides.patches = append(overrides.patches, kubeadmPatches...)
	config, err := applyOverrides(file, overrides)
	if err != nil {
		return fmt.Errorf("%s: %w", configFile, err)
	}
	dir, err := os.MkdirTemp("", "kith-kind-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "config.yaml")
	if err := os.WriteFile(path, config, 0o600); err != nil {
		return err
	}
	args := []string{"create", "cluster", "--name", c.Name, "--config", path, "--kubeconfig", c.Kubeconfig(), "--wait", "0s"}
	if image != "" {
		args = append(args, "--image", image)
	}
	_, err = c.engine.runKind(ctx, c.kindPath, args...)
	return err
}

// Down deletes the named cluster if it exists. If Up started a Docker engine, and that engine has no clusters left,
// Down stops it too.
func Down(ctx context.Context, b *artifacts.Builder, name string) error {
	program, err := b.Program(ctx, "kind")
	if err != nil {
		return err
	}
	if err = userEngine().check(ctx); err == nil {
		err = deleteCluster(ctx, userEngine(), program, name, "")
	} else if canStartEngine() {
		err = nil // the cluster may be on the private engine
	}
	if err == nil && canStartEngine() {
		err = deletePrivateCluster(ctx, b, program, name)
	}
	if err != nil {
		return fmt.Errorf("kind cluster %s: %w", name, err)
	}
	return nil
}

// deleteCluster deletes a cluster if it exists, and removes it from a kubeconfig, by default the user's.
func deleteCluster(ctx context.Context, e dockerEngine, program, name, kubeconfig string) error {
	if err := removeOutside(ctx, e, name); err != nil {
		return err
	}
	names, err := listClusters(ctx, e, program)
	if err != nil || !slices.Contains(names, name) {
		return err
	}
	_, err = e.runKind(ctx, program, "delete", "cluster", "--name", name, "--kubeconfig", kubeconfig)
	return err
}

func listClusters(ctx context.Context, e dockerEngine, program string) ([]string, error) {
	out, err := e.runKind(ctx, program, "get", "clusters", "-q")
	return strings.Fields(out), err
}

// Exec runs a command in a node's container, and returns its standard output.
func (c *Cluster) Exec(ctx context.Context, node string, args ...string) (string, error) {
	return c.engine.runDocker(ctx, append([]string{"exec", node}, args...)...)
}

// loadImageArchive imports an image archive on every node.
func (c *Cluster) loadImageArchive(ctx context.Context, archive string) error {
	_, err := c.engine.runKind(ctx, c.kindPath, "load", "image-archive", archive, "--name", c.Name)
	return err
}

// Kubeconfig is the path of an administrator's kubeconfig. It is empty if the cluster is in the user's own kubeconfig.
func (c *Cluster) Kubeconfig() string { return c.kubeconfig }

// Kubectl runs kubectl against the cluster and returns its standard output.
func (c *Cluster) Kubectl(ctx context.Context, args ...string) (string, error) {
	return runCommand(c.kubectlCommand(ctx, args))
}

// Apply runs kubectl apply on the given YAML.
func (c *Cluster) Apply(ctx context.Context, manifests string) error {
	cmd := c.kubectlCommand(ctx, []string{"apply", "-f", "-"})
	cmd.Stdin = strings.NewReader(manifests)
	_, err := runCommand(cmd)
	return err
}

func (c *Cluster) kubectlCommand(ctx context.Context, args []string) *exec.Cmd {
	if c.kubectlPath == "" {
		inNode := []string{"exec", "--interactive", c.Name + "-control-plane", "kubectl", "--kubeconfig", "/etc/kubernetes/admin.conf"}
		return c.engine.command(ctx, c.engine.lookPath("docker"), append(inNode, args...)...)
	}
	return exec.CommandContext(ctx, c.kubectlPath, append([]string{"--kubeconfig", c.Kubeconfig()}, args...)...)
}

// Environment returns the variables with which docker, kubectl and kith reach a cluster from Up.
func (c *Cluster) Environment() []string {
	env := []string{"KUBECONFIG=" + c.Kubeconfig()}
	for _, variable := range c.engine.env {
		if path, isPath := strings.CutPrefix(variable, "PATH="); isPath {
			variable = "PATH=" + filepath.Dir(c.kubectlPath) + ":" + path
		}
		env = append(env, variable)
	}
	return env
}

// Shell runs a bash script in dir, with kind and kubectl pointed at the cluster. It stops at the first command that
// fails.
func (c *Cluster) Shell(ctx context.Context, dir, script string) (string, error) {
	const programs = `kind() { "$KIND" "$@"; }; kubectl() { "$KUBECTL" "$@"; }` + "\n"
	cmd := c.engine.command(ctx, "bash", "-exc", programs+script)
	cmd.Dir, cmd.Env = dir, append(cmd.Env, "KIND="+c.kindPath, "KUBECTL="+c.kubectlPath, "KUBECONFIG="+c.Kubeconfig())
	return runCommand(cmd)
}

// Install loads the image of Kith and applies its manifest, then waits until the agents, the nodes and CoreDNS are
// ready.
func (c *Cluster) Install(ctx context.Context, archive, manifest string) error {
	if err := c.loadImageArchive(ctx, archive); err != nil {
		return fmt.Errorf("install Kith: %w", err)
	}
	objects, err := os.ReadFile(manifest)
	if err == nil {
		err = c.Apply(ctx, string(objects))
	}
	if err != nil {
		return fmt.Errorf("install Kith: %w", err)
	}
	for _, step := range [][]string{
		{"-n", "kith-system", "rollout", "status", "daemonset/kith", "--timeout=600s"},
		{"wait", "--for=condition=Ready", "node", "--all", "--timeout=600s"},
		{"-n", "kube-system", "rollout", "status", "deployment/coredns", "--timeout=600s"},
	} {
		if _, err := c.Kubectl(ctx, step...); err != nil {
			return fmt.Errorf("install Kith: %w", err)
		}
	}
	return nil
}

func kubeconfigPath(name string) string { return filepath.Join(runDir, name+".kubeconfig") }

// lockRunDir serializes Up and Down across processes, and returns the function that releases the lock. The lock is also
// released when the process exits.
func lockRunDir() (func(), error) {
	if err := os.MkdirAll(runDir, 0o700); err != nil {
		return nil, fmt.Errorf("kind: %w", err)
	}
	file, err := os.OpenFile(runDir+".lock", os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("kind: %w", err)
	}
	if err := unix.Flock(int(file.Fd()), unix.LOCK_EX); err != nil {
		return nil, fmt.Errorf("kind: lock: %w", err)
	}
	return func() { file.Close() }, nil
}

// runCommand runs a command and returns its standard output. On failure, the error includes all its output.
func runCommand(cmd *exec.Cmd) (string, error) {
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s: %w\n%s", strings.Join(cmd.Args, " "), err, strings.TrimSpace(stdout.String()+stderr.String()))
	}
	return stdout.String(), nil
}

// poll calls try until it succeeds or the timeout expires, and returns the last error.
func poll(ctx context.Context, timeout time.Duration, try func() error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		err := try()
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(100 * time.Millisecond):
		}
	}
}
