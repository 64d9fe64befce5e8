package artifacts

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// programSpec describes how to build one binary with the go command. Another project's code is always built as its
// authors released it: either as their module, or imported by a main package of ours.
type programSpec struct {
	// module@version of an upstream module to build in the module cache; if empty, localDir is used
	module    string
	localDir  string // directory under e2e, if module is empty
	pkg       string // package to build, relative to the module or to localDir
	tags      string
	ldflags   string   // linker flags in addition to -s -w
	test      bool     // build a test binary
	inputDirs []string // additional directories under e2e that are part of the cache key
}

// kubernetesCommands returns the names of the Kubernetes programs. A local build is one multi-call binary, whereas a
// release has a binary for each.
func kubernetesCommands() []string {
	return append(kubernetesServers(), "kubeadm", "kubectl")
}

func kubernetesServers() []string {
	return []string{"kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy", "kubelet"}
}

func kubernetesLDFlags(version string) string {
	minor := strings.Split(version, ".")[1]
	var flags []string
	for _, pkg := range []string{"k8s.io/component-base/version", "k8s.io/client-go/pkg/version"} {
		for _, v := range []string{
			"gitVersion=" + version, "gitMajor=1", "gitMinor=" + minor,
			"gitCommit=local", "gitTreeState=clean", "buildDate=2026-01-01T00:00:00Z",
		} {
			flags = append(flags, "-X "+pkg+"."+v)
		}
	}
	return strings.Join(flags, " ")
}

func programSpecs() map[string]programSpec {
	const (
		containerd = "github.com/containerd/containerd/v2@" + containerdVersion
		plugins    = "github.com/containernetworking/plugins@" + pluginsVersion
		slim       = "no_aufs no_zfs no_btrfs no_devmapper no_blockfile no_tracing"
		version    = "-X github.com/containerd/containerd/v2/version.Version=" + containerdVersion
	)
	k8s := kubernetesLDFlags(KubernetesVersion)
	return map[string]programSpec{
		"kubernetes":              {localDir: "upstream/kubernetes", pkg: ".", tags: "upstream", ldflags: k8s},
		"kubernetes-servers":      {localDir: "upstream/kubernetes", pkg: ".", tags: "upstream servers", ldflags: k8s},
		"kubectl":                 {localDir: "upstream/kubernetes", pkg: "k8s.io/kubernetes/cmd/kubectl", ldflags: k8s},
		"agnhost":                 {localDir: "upstream/kubernetes", pkg: "k8s.io/kubernetes/test/images/agnhost", ldflags: k8s},
		"agnhost-subset":          {localDir: "upstream/agnhost", pkg: ".", tags: "upstream"},
		"netpol.test":             {localDir: "upstream/netpol", pkg: ".", tags: "upstream", ldflags: k8s, test: true},
		"network.test":            {localDir: "upstream/network", pkg: ".", tags: "upstream", ldflags: k8s, test: true},
		"cnp.test":                {localDir: "upstream/cnp", pkg: ".", tags: "upstream", test: true},
		"agnhost-front":           {localDir: "cmd/agnhost", pkg: "."},
		"ginkgo":                  {localDir: "upstream/netpol", pkg: "github.com/onsi/ginkgo/v2/ginkgo"},
		"coredns":                 {localDir: "upstream/coredns", pkg: ".", tags: "upstream"},
		"etcd":                    {localDir: "upstream/etcd", pkg: ".", tags: "upstream"},
		"containerd":              {module: containerd, pkg: "./cmd/containerd", tags: slim, ldflags: version},
		"containerd-shim-runc-v2": {module: containerd, pkg: "./cmd/containerd-shim-runc-v2", tags: slim, ldflags: version},
		"ctr":                     {module: containerd, pkg: "./cmd/ctr", tags: slim, ldflags: version},
		"netpol":                  {localDir: "peers/agents", pkg: "sigs.k8s.io/kube-network-policies/cmd"},
		"kube-router":             {localDir: "peers/agents", pkg: "github.com/cloudnativelabs/kube-router/v2/cmd/kube-router"},
		"loopback":                {module: plugins, pkg: "./plugins/main/loopback"},
		"ptp":                     {module: plugins, pkg: "./plugins/main/ptp"},
		"bridge":                  {module: plugins, pkg: "./plugins/main/bridge"},
		"flanneld":                {localDir: "cmd/flanneld", pkg: "."},
		"host-local":              {module: plugins, pkg: "./plugins/ipam/host-local"},
		"static":                  {module: plugins, pkg: "./plugins/ipam/static"},
		"macvlan":                 {module: plugins, pkg: "./plugins/main/macvlan"},
		"portmap":                 {module: plugins, pkg: "./plugins/meta/portmap"},
		"bandwidth":               {module: plugins, pkg: "./plugins/meta/bandwidth"},
		"crictl":                  {module: "sigs.k8s.io/cri-tools@" + crictlVersion, pkg: "./cmd/crictl"},
		"kind":                    {module: "sigs.k8s.io/kind@" + KindVersion, pkg: "."},
		"runc-clamp":              {localDir: "cmd/runc-clamp", pkg: "."},
		"pause":                   {localDir: "cmd/pause", pkg: "."},
		"webload":                 {localDir: "cmd/webload", pkg: "."},
		"csiplugin":               {localDir: "cmd/csiplugin", pkg: "."},
		"flows":                   {localDir: "cmd/flows", pkg: ".", inputDirs: []string{"internal/cleartext/marker"}},
		"tcpend":                  {localDir: "cmd/tcpend", pkg: ".", inputDirs: []string{"internal/ends/tcpend"}},
		"node":                    {localDir: "cmd/node", pkg: ".", inputDirs: []string{"node"}},
	}
}

// Program returns the path of a program, building it if it is not cached.
func (b *Builder) Program(ctx context.Context, name string) (string, error) {
	unlock, err := b.lock()
	if err != nil {
		return "", err
	}
	defer unlock()
	return b.programLocked(ctx, name)
}

func (b *Builder) programLocked(ctx context.Context, name string) (string, error) {
	if b.kubernetesRelease != nil && slices.Contains(kubernetesCommands(), name) {
		if path := b.findPackagedKubernetes(ctx, name); path != "" {
			return path, nil
		}
	}
	if path := b.findProgram(ctx, name); path != "" {
		return path, nil
	}
	if name == "runc" {
		bin, err := b.unpackRunc(ctx)
		return filepath.Join(bin, name), err
	}
	artifact := artifactOf(name)
	if artifact == "kubernetes" && b.packaged != nil {
		artifact = "kubernetes-servers"
	}
	p, ok := programSpecs()[artifact]
	if !ok {
		return "", fmt.Errorf("no artifact is called %q", name)
	}
	return b.buildProgram(ctx, artifact, p)
}

func (b *Builder) buildProgram(ctx context.Context, name string, p programSpec) (string, error) {
	key, err := b.programKey(name, p)
	if err != nil {
		return "", fmt.Errorf("artifact %s: %w", name, err)
	}
	return b.buildCached(name, key, func(out string) error { return b.compile(ctx, p, out) })
}

// artifactOf returns the name of the artifact that contains a program.
func artifactOf(program string) string {
	// Build kubectl separately from the multi-call binary: tests run it thousands of times, and it starts much faster
	// without the servers' packages.
	if slices.Contains(kubernetesCommands(), program) && program != "kubectl" {
		return "kubernetes"
	}
	return program
}

// findProgram returns the path of a program that is packaged, already built or downloadable. It returns "" if the
// program must be compiled.
func (b *Builder) findProgram(ctx context.Context, name string) string {
	if path := b.packaged[name]; path != "" {
		return path
	}
	if path := b.findBuilt(artifactOf(name)); path != "" {
		return path
	}
	if b.released == nil {
		return ""
	}
	return b.released.Program(ctx, name)
}

// findBuilt returns the path of an artifact of programSpecs, or "" if it is not cached.
func (b *Builder) findBuilt(artifact string) string {
	spec, ok := programSpecs()[artifact]
	if !ok {
		return ""
	}
	if key, err := b.programKey(artifact, spec); err == nil && b.isCached(artifact, key) {
		return b.cachePath(artifact, key)
	}
	return ""
}

func (b *Builder) programKey(name string, p programSpec) (string, error) {
	inputs := []string{name, p.module, p.pkg, p.tags, p.ldflags, fmt.Sprint(p.test)}
	if p.module != "" {
		return cacheKey(inputs...), nil
	}
	for _, dir := range append([]string{p.localDir}, p.inputDirs...) {
		tree, err := hashTree(filepath.Join(b.Module, dir))
		if err != nil {
			return "", err
		}
		inputs = append(inputs, tree)
	}
	versions, err := readNearestGoMod(filepath.Join(b.Module, p.localDir))
	return cacheKey(append(inputs, versions)...), err
}

// readNearestGoMod returns the go.mod of the module that contains dir.
func readNearestGoMod(dir string) (string, error) {
	content, err := os.ReadFile(filepath.Join(dir, "go.mod"))
	if os.IsNotExist(err) && dir != filepath.Dir(dir) {
		return readNearestGoMod(filepath.Dir(dir))
	}
	return string(content), err
}

func (b *Builder) compile(ctx context.Context, p programSpec, out string) error {
	dir := filepath.Join(b.Module, p.localDir)
	if p.module != "" {
		var err error
		if dir, err = moduleDir(ctx, p.module); err != nil {
			return err
		}
	}
	env := []string{"CGO_ENABLED=0"}
	args := []string{"-trimpath", "-tags", p.tags, "-ldflags", strings.TrimSpace("-s -w " + p.ldflags), "-o", out, p.pkg}
	if !p.test {
		return b.goBuild(ctx, dir, env, args)
	}
	_, err := runCommand(ctx, dir, env, append([]string{"go", "test", "-c", "-vet=off"}, args...)...)
	return err
}

// moduleDir downloads module@version and returns its directory in the module cache, where the go command builds it. It
// is not a source of files to copy.
func moduleDir(ctx context.Context, module string) (string, error) {
	out, err := runCommand(ctx, os.TempDir(), nil, "go", "mod", "download", "-json", module)
	if err != nil {
		return "", fmt.Errorf("download %s: %w", module, err)
	}
	var m struct{ Dir string }
	if err := json.Unmarshal([]byte(out), &m); err != nil {
		return "", fmt.Errorf("download %s: %w", module, err)
	}
	return m.Dir, nil
}
