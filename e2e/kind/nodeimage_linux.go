package kind

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/node"
)

// nodeLayoutVersion is part of the image's tag. Change it when nodeImage produces a different image from the same
// artifacts.
const nodeLayoutVersion = "3"

const imageName = "kith/node"

// nodeImage returns the name of the node image, and builds it from the artifacts if the engine does not have it.
func nodeImage(ctx context.Context, b *artifacts.Builder, set artifacts.Set, d dockerDaemon) (string, error) {
	archives, err := nodeArchives(ctx, b, set)
	if err != nil {
		return "", err
	}
	base, err := baseRootfs(ctx, b, d)
	if err != nil {
		return "", fmt.Errorf("node image: %w", err)
	}
	key := sha256.Sum256([]byte(strings.Join(append(archives, base, set.Dir, nodeLayoutVersion), " ")))
	name := imageName + ":" + hex.EncodeToString(key[:6])
	if _, err := d.engine().runDocker(ctx, "image", "inspect", name); err == nil {
		return name, nil
	}
	b.Say("building the node image")
	work := filepath.Join(b.Cache, "kind", "node")
	err = buildNodeTree(ctx, nodeTree{dir: work, baseDir: base, set: set, archives: archives})
	if err == nil {
		err = importTree(ctx, d.engine(), work, name)
	}
	if err := errors.Join(err, os.RemoveAll(work)); err != nil {
		return "", fmt.Errorf("node image: %w", err)
	}
	return name, removeOldNodeImages(ctx, d.engine(), name)
}

// removeOldNodeImages removes all node images except keep, because each takes half a gigabyte. The engine refuses to
// remove one that a cluster uses.
func removeOldNodeImages(ctx context.Context, e dockerEngine, keep string) error {
	out, err := e.runDocker(ctx, "images", "--format", "{{.Repository}}:{{.Tag}}", imageName)
	if err != nil {
		return fmt.Errorf("node images: %w", err)
	}
	for name := range strings.FieldsSeq(out) {
		if name != keep {
			_, _ = e.runDocker(ctx, "rmi", name)
		}
	}
	return nil
}

// nodeArchives returns the images to preload on every node: those of the Set, and those of a control plane that runs in
// containers.
func nodeArchives(ctx context.Context, b *artifacts.Builder, set artifacts.Set) ([]string, error) {
	archives, err := filepath.Glob(filepath.Join(set.Images(), "*.tar"))
	if err != nil {
		return nil, err
	}
	for _, name := range []string{"kubernetes", "etcd"} {
		archive, err := b.Image(ctx, name)
		if err != nil {
			return nil, err
		}
		archives = append(archives, archive)
	}
	slices.Sort(archives)
	return archives, nil
}

// nodeTree is the root file system of a node image while it is being built.
type nodeTree struct {
	dir      string
	baseDir  string
	set      artifacts.Set
	archives []string
}

func buildNodeTree(ctx context.Context, n nodeTree) error {
	if err := os.RemoveAll(n.dir); err != nil {
		return err
	}
	// Hard links are safe, because files are replaced and never modified in place.
	if _, err := runCommand(exec.CommandContext(ctx, "cp", "-al", n.baseDir, n.dir)); err != nil {
		return err
	}
	for _, step := range []func(context.Context) error{n.installPrograms, n.writeConfig, n.protectHostSysctls, n.preloadImages} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (n nodeTree) installPrograms(context.Context) error {
	destinations := map[string]string{
		n.set.Bin("kubernetes"):              "usr/bin/kubernetes",
		n.set.Bin("containerd"):              "usr/local/bin/containerd",
		n.set.Bin("containerd-shim-runc-v2"): "usr/local/bin/containerd-shim-runc-v2",
		n.set.Bin("ctr"):                     "usr/local/bin/ctr",
		n.set.Bin("runc"):                    "usr/local/sbin/runc",
		n.set.Bin("runc-clamp"):              "usr/local/sbin/runc-clamp",
	}
	for _, plugin := range []string{"loopback", "host-local", "ptp", "portmap"} {
		destinations[filepath.Join(n.set.CNI(), plugin)] = "opt/cni/bin/" + plugin
	}
	for from, to := range destinations {
		if err := os.Link(from, filepath.Join(n.dir, to)); err != nil {
			return err
		}
	}
	for _, command := range []string{"kubelet", "kubeadm", "kubectl"} {
		if err := os.Symlink("kubernetes", filepath.Join(n.dir, "usr/bin", command)); err != nil {
			return err
		}
	}
	return nil
}

func (n nodeTree) writeConfig(ctx context.Context) error {
	if err := n.replaceFile("kind/version", []byte(artifacts.KubernetesVersion)); err != nil {
		return err
	}
	const file = "etc/containerd/config.toml"
	config, err := os.ReadFile(filepath.Join(n.dir, file))
	if err != nil {
		return err
	}
	if err := n.replaceFile(file, []byte(containerdConfig(string(config)))); err != nil {
		return err
	}
	spec, err := runCommand(exec.CommandContext(ctx, n.set.Bin("ctr"), "oci", "spec"))
	if err != nil {
		return err
	}
	hooked, err := containerSpec([]byte(spec))
	if err != nil {
		return err
	}
	return n.replaceFile("etc/containerd/cri-base.json", hooked)
}

// protectHostSysctls keeps the kubelet and systemd-sysctl of a privileged node from changing the host's sysctls.
func (n nodeTree) protectHostSysctls(context.Context) error {
	unit := "[Service]\n"
	for _, path := range node.KubeletSysctls() {
		unit += fmt.Sprintf("ExecStartPre=/bin/sh -c 'test -e %[2]s || { cat %[1]s >%[2]s && mount --bind %[2]s %[1]s; }'\n",
			path, "/run/sysctl-"+filepath.Base(path))
	}
	return errors.Join(n.replaceFile("etc/systemd/system/kubelet.service.d/20-host-sysctls.conf", []byte(unit)),
		os.RemoveAll(filepath.Join(n.dir, "usr/lib/sysctl.d")))
}

// containerdConfig adapts kind's containerd configuration to machines without CAP_SYS_RESOURCE, and selects the
// preloaded pause image.
func containerdConfig(config string) string {
	lines := strings.Split(config, "\n")
	for i, line := range lines {
		indent := line[:len(line)-len(strings.TrimLeft(line, " "))]
		key, _, _ := strings.Cut(strings.TrimSpace(line), " ")
		switch key {
		case "sandbox_image":
			lines[i] = indent + `sandbox_image = "` + artifacts.PauseImage + `"`
		case "restrict_oom_score_adj":
			lines[i] = indent + "restrict_oom_score_adj = true"
		case "SystemdCgroup":
			lines[i] = line + "\n" + indent + `BinaryName = "/usr/local/sbin/runc-clamp"`
		}
	}
	return strings.Join(lines, "\n")
}

// containerSpec changes containerd's default OCI spec as kind's base image does: it adds the mount-product-files hook
// and removes the rlimits.
func containerSpec(data []byte) ([]byte, error) {
	var spec map[string]any
	if err := json.Unmarshal(data, &spec); err != nil {
		return nil, fmt.Errorf("read container spec: %w", err)
	}
	if process, ok := spec["process"].(map[string]any); ok {
		delete(process, "rlimits")
	}
	spec["hooks"] = map[string]any{
		"createContainer": []any{map[string]any{"path": "/kind/bin/mount-product-files.sh"}},
	}
	return json.Marshal(spec)
}

// replaceFile replaces a file in the tree. It must not write in place, because the file may be a hard link to a file in
// baseDir.
func (n nodeTree) replaceFile(path string, data []byte) error {
	path = filepath.Join(n.dir, path)
	if err := os.Remove(path); err != nil && !os.IsNotExist(err) {
		return err
	}
	return os.WriteFile(path, data, 0o644)
}

// preloadImages fills the node's image store, using a temporary containerd.
func (n nodeTree) preloadImages(ctx context.Context) error {
	work, err := os.MkdirTemp("", "kith-preload-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	address := filepath.Join(work, "containerd.sock")
	config := fmt.Sprintf("version = 3\nroot = %q\nstate = %q\n"+
		"disabled_plugins = ['io.containerd.grpc.v1.cri', 'io.containerd.cri.v1.runtime', 'io.containerd.cri.v1.images', 'io.containerd.nri.v1.nri']\n"+
		"[grpc]\naddress = %q\n", filepath.Join(n.dir, "var/lib/containerd"), filepath.Join(work, "state"), address)
	path := filepath.Join(work, "config.toml")
	if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
		return err
	}
	containerd := exec.Command(n.set.Bin("containerd"), "--config", path)
	if err := containerd.Start(); err != nil {
		return err
	}
	defer func() {
		_ = containerd.Process.Signal(syscall.SIGTERM)
		_ = containerd.Wait()
	}()
	ctr := func(args ...string) error {
		_, err := runCommand(exec.CommandContext(ctx, n.set.Bin("ctr"), append([]string{"--address", address, "--namespace", "k8s.io"}, args...)...))
		return err
	}
	if err := poll(ctx, daemonTimeout, func() error { return ctr("version") }); err != nil {
		return err
	}
	for _, archive := range n.archives {
		if err := ctr("images", "import", "--no-unpack", archive); err != nil {
			return err
		}
	}
	return nil
}

// importTree streams the tree into the engine as a single-layer image.
func importTree(ctx context.Context, e dockerEngine, tree, name string) error {
	pack := exec.CommandContext(ctx, "tar", "-C", tree, "--numeric-owner", "-c", ".")
	stream, err := pack.StdoutPipe()
	if err != nil {
		return err
	}
	load := e.command(ctx, e.lookPath("docker"), "import", "--change", "ENV container=docker",
		"--change", `ENTRYPOINT ["/usr/local/bin/entrypoint", "/sbin/init"]`, "-", name)
	load.Stdin = stream
	if err := pack.Start(); err != nil {
		return err
	}
	_, err = runCommand(load)
	return errors.Join(err, pack.Wait())
}
