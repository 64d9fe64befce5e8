package kind

import (
	"context"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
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
// artifacts and files.
const nodeLayoutVersion = "5"

const imageName = "kith/node"

// nodeFileTemplates holds the files that make Debian a kind node, at their paths in the image.
//
//go:embed files
var nodeFileTemplates embed.FS

// nodeImage returns the name of the node image, and builds it from the artifacts if the engine does not have it.
func nodeImage(ctx context.Context, b *artifacts.Builder, set artifacts.Set, d dockerDaemon) (string, error) {
	archives, err := nodeArchives(ctx, b, set)
	if err != nil {
		return "", err
	}
	base, err := baseRootfs(ctx, b)
	if err != nil {
		return "", fmt.Errorf("node image: %w", err)
	}
	version, err := artifacts.KubeadmVersion(ctx, set.Bin("kubeadm"))
	if err != nil {
		return "", fmt.Errorf("node image: %w", err)
	}
	files, err := nodeFiles(version)
	if err != nil {
		return "", fmt.Errorf("node image: %w", err)
	}
	key := sha256.Sum256([]byte(strings.Join(append(archives, base, set.Dir, fmt.Sprint(files), nodeLayoutVersion), " ")))
	name := imageName + ":" + hex.EncodeToString(key[:6])
	if _, err := d.engine().runDocker(ctx, "image", "inspect", name); err == nil {
		return name, nil
	}
	b.Logf("building the node image")
	work := filepath.Join(b.Cache, "kind", "node")
	err = buildNodeTree(ctx, nodeTree{dir: work, baseDir: base, set: set, files: files, archives: archives})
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

// nodeFiles returns the contents of nodeFileTemplates by path in the image, with the placeholders filled in.
func nodeFiles(kubernetesVersion string) (map[string]string, error) {
	placeholders := strings.NewReplacer(
		"{{KubernetesVersion}}", kubernetesVersion,
		"{{PauseImage}}", artifacts.PauseImage,
		"{{KubeletSysctls}}", strings.Join(node.KubeletSysctls(), " "),
	)
	files := map[string]string{}
	err := fs.WalkDir(nodeFileTemplates, "files", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		text, err := nodeFileTemplates.ReadFile(path)
		files[strings.TrimPrefix(path, "files/")] = placeholders.Replace(string(text))
		return err
	})
	return files, err
}

// nodeTree is the root file system of a node image while it is being built.
type nodeTree struct {
	dir      string
	baseDir  string
	set      artifacts.Set
	files    map[string]string
	archives []string
}

func buildNodeTree(ctx context.Context, n nodeTree) error {
	if err := os.RemoveAll(n.dir); err != nil {
		return err
	}
	// Hard links are safe, because the following steps only add files.
	if _, err := runCommand(exec.CommandContext(ctx, "cp", "-al", n.baseDir, n.dir)); err != nil {
		return err
	}
	for _, step := range []func(context.Context) error{n.installPrograms, n.writeFiles, n.preloadImages} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (n nodeTree) installPrograms(context.Context) error {
	destinations := map[string]string{
		n.set.Bin("kubelet"):                 "usr/bin/kubelet",
		n.set.Bin("kubeadm"):                 "usr/bin/kubeadm",
		n.set.Bin("kubectl"):                 "usr/bin/kubectl",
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
	return nil
}

func (n nodeTree) writeFiles(context.Context) error {
	for path, text := range n.files {
		path = filepath.Join(n.dir, path)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644)); err != nil {
			return err
		}
	}
	return nil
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
	load := e.command(ctx, e.lookPath("docker"), "import", "--change", `ENTRYPOINT ["/bin/sh", "/kind/entrypoint.sh"]`, "-", name)
	load.Stdin = stream
	if err := pack.Start(); err != nil {
		return err
	}
	_, err = runCommand(load)
	return errors.Join(err, pack.Wait())
}
