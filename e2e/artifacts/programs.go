package artifacts

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// programSpec describes how to build one binary with the go command.
type programSpec struct {
	// module@version of an upstream module to build in the module cache; if empty, localDir is used
	module         string
	localDir       string // directory under e2e, if module is empty
	pkg            string // package to build, relative to the module or to localDir
	tags           string
	ldflags        string     // linker flags in addition to -s -w
	test           bool       // build a test binary
	cgo            bool       // needs the C toolchain
	inputDirs      []string   // additional directories under e2e that are part of the cache key
	extraFiles     []string   // files under e2e that are added to the module's main package; see patchModule
	omitImports    []string   // blank imports to remove from patchedFile
	patchedFile    string     // file of the module; the default is main.go
	edit           sourceEdit // a further change to the module, if any
	debianPackages []string   // Debian packages that the build needs
	// If set, the upstream module is built with the dependencies of e2e/go.mod and these, as module@version, instead of
	// its own. It then shares compiled packages with Kubernetes.
	extraModules []string
}

// sourceEdit replaces text that occurs once in a file of an upstream module.
type sourceEdit struct{ file, old, new string }

func (e sourceEdit) apply(module string) error {
	if e.file == "" {
		return nil
	}
	path := filepath.Join(module, e.file)
	content, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if n := strings.Count(string(content), e.old); n != 1 {
		return fmt.Errorf("edit %s: it contains %q %d times, want once", e.file, e.old, n)
	}
	return os.WriteFile(path, []byte(strings.Replace(string(content), e.old, e.new, 1)), 0o644)
}

// flanneldSpec omits flannel's UDP and Tencent backends, which need cgo and a cloud SDK.
func flanneldSpec(edit sourceEdit) programSpec {
	return programSpec{module: FlannelModule, pkg: ".", omitImports: []string{"backend/udp", "backend/tencentvpc"}, extraModules: flannelDependencies(), edit: edit}
}

// adoptWireGuardDevice makes flannel's WireGuard backend use an existing device instead of creating one in the kernel.
// The backend needs no other change for wireguard-go, because it configures the device with wgctrl.
func adoptWireGuardDevice() sourceEdit {
	return sourceEdit{file: "pkg/backend/wireguard/device.go", old: "err := netlink.LinkAdd(wglan)", new: `tun, err := netlink.LinkByName(wglan.Name)
	if err == nil {
		wglan.Index = tun.Attrs().Index
		err = netlink.LinkSetMTU(tun, wglan.MTU)
	}`}
}

// clampingRunc is the name of the artifact that is runc with e2e/cmd/runc-clamp compiled in. When runc is built rather
// than downloaded, this one binary serves as both runc and runc-clamp.
const clampingRunc = "clamping-runc"

// KubernetesCommands returns the names of the Kubernetes programs. A local build is one multi-call binary, whereas a
// release has a binary for each.
func KubernetesCommands() []string {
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
	runc := programSpec{module: "github.com/opencontainers/runc@" + runcVersion, pkg: ".", tags: "seccomp", cgo: true,
		ldflags: "-X main.version=" + runcVersion, debianPackages: []string{"gcc", "libc6-dev", "libseccomp-dev", "pkg-config"}}
	clamping := runc
	clamping.tags, clamping.inputDirs = "seccomp inside", []string{"cmd/runc-clamp"}
	clamping.extraFiles = []string{"cmd/runc-clamp/clamp.go", "cmd/runc-clamp/inside.go", "cmd/runc-clamp/process.go"}
	return map[string]programSpec{
		"kubernetes":              {localDir: "upstream/kubernetes", pkg: ".", tags: "upstream", ldflags: k8s},
		"kubernetes-servers":      {localDir: "upstream/kubernetes", pkg: ".", tags: "upstream servers", ldflags: k8s},
		"kubectl":                 {localDir: "upstream/kubernetes", pkg: "k8s.io/kubernetes/cmd/kubectl", ldflags: k8s},
		"agnhost":                 {localDir: "upstream/kubernetes", pkg: "k8s.io/kubernetes/test/images/agnhost", ldflags: k8s},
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
		"runc":                    runc,
		clampingRunc:              clamping,
		"loopback":                {module: plugins, pkg: "./plugins/main/loopback"},
		"ptp":                     {module: plugins, pkg: "./plugins/main/ptp"},
		"bridge":                  {module: plugins, pkg: "./plugins/main/bridge"},
		"flanneld":                flanneldSpec(sourceEdit{}),
		"flanneld-userspace":      flanneldSpec(adoptWireGuardDevice()),
		"host-local":              {module: plugins, pkg: "./plugins/ipam/host-local"},
		"static":                  {module: plugins, pkg: "./plugins/ipam/static"},
		"macvlan":                 {module: plugins, pkg: "./plugins/main/macvlan"},
		"portmap":                 {module: plugins, pkg: "./plugins/meta/portmap"},
		"bandwidth":               {module: plugins, pkg: "./plugins/meta/bandwidth"},
		"crictl":                  {module: "sigs.k8s.io/cri-tools@" + crictlVersion, pkg: "./cmd/crictl"},
		"kind":                    {module: "sigs.k8s.io/kind@" + KindVersion, pkg: "."},
		"runc-clamp":              {localDir: "cmd/runc-clamp", pkg: "."},
		"webload":                 {localDir: "cmd/webload", pkg: "."},
		"csiplugin":               {localDir: "cmd/csiplugin", pkg: "."},
		"flows":                   {localDir: "cmd/flows", pkg: "."},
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
	if name == "pause" {
		return b.buildPause(ctx)
	}
	if path := b.findProgram(ctx, name); path != "" {
		return path, nil
	}
	part := b.artifactOf(name)
	if part == "kubernetes" && b.packaged != nil {
		part = "kubernetes-servers"
	}
	p, ok := programSpecs()[part]
	if !ok {
		return "", fmt.Errorf("no artifact is called %q", name)
	}
	return b.buildProgram(ctx, part, p)
}

func (b *Builder) buildProgram(ctx context.Context, name string, p programSpec) (string, error) {
	key, err := b.programKey(name, p)
	if err != nil {
		return "", fmt.Errorf("artifact %s: %w", name, err)
	}
	return b.buildCached(name, key, func(out string) error { return b.compile(ctx, p, out) })
}

// artifactOf returns the name of the artifact that contains a program.
func (b *Builder) artifactOf(program string) string {
	switch {
	// Build kubectl separately from the multi-call binary: tests run it thousands of times, and it starts much faster
	// without the servers' packages.
	case slices.Contains(KubernetesCommands(), program) && program != "kubectl":
		return "kubernetes"
	case (program == "runc-clamp" || program == "runc") && b.released == nil:
		return clampingRunc
	}
	return program
}

// findProgram returns the path of a program that is packaged, already built or downloadable. It returns "" if the
// program must be compiled.
func (b *Builder) findProgram(ctx context.Context, name string) string {
	if path := b.packaged[name]; path != "" {
		return path
	}
	part := b.artifactOf(name)
	if key, err := b.programKey(part, programSpecs()[part]); err == nil && b.isCached(part, key) {
		return b.cachePath(part, key)
	}
	if b.released == nil {
		return ""
	}
	return b.released.Program(ctx, name)
}

func (b *Builder) programKey(name string, p programSpec) (string, error) {
	inputs := []string{name, p.module, p.pkg, p.tags, p.ldflags, fmt.Sprint(p.cgo, p.test)}
	inputs = slices.Concat(inputs, p.omitImports, p.extraModules)
	if p.edit.file != "" {
		inputs = append(inputs, p.edit.file, p.edit.old, p.edit.new)
	}
	dirs := p.inputDirs
	if p.module == "" {
		dirs = append([]string{p.localDir}, dirs...)
	}
	for _, dir := range dirs {
		tree, err := hashTree(filepath.Join(b.Module, dir))
		if err != nil {
			return "", err
		}
		inputs = append(inputs, tree)
	}
	if p.module == "" || len(p.extraModules) > 0 {
		versions, err := os.ReadFile(filepath.Join(b.Module, "go.mod"))
		if err != nil {
			return "", err
		}
		inputs = append(inputs, string(versions))
	}
	return cacheKey(inputs...), nil
}

func (b *Builder) compile(ctx context.Context, p programSpec, out string) error {
	if err := b.EnsurePackages(ctx, p.debianPackages...); err != nil {
		return err
	}
	dir := filepath.Join(b.Module, p.localDir)
	if p.module != "" {
		var err error
		if dir, err = ModuleDir(ctx, p.module); err != nil {
			return err
		}
	}
	if len(p.extraFiles)+len(p.omitImports)+len(p.extraModules) > 0 || p.edit.file != "" {
		joined, err := os.MkdirTemp("", "kith-joined-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(joined)
		if err := b.patchModule(joined, dir, p); err != nil {
			return err
		}
		dir = joined
	}
	if len(p.extraModules) > 0 {
		if err := b.shareDependencies(ctx, dir, p); err != nil {
			return err
		}
	}
	args := []string{"-trimpath", "-tags", p.tags, "-ldflags", strings.TrimSpace("-s -w " + p.ldflags), "-o", out, p.pkg}
	cgo := "CGO_ENABLED=0"
	if p.cgo {
		cgo = "CGO_ENABLED=1"
	}
	if !p.test {
		return b.goBuild(ctx, dir, []string{cgo}, args)
	}
	_, err := runCommand(ctx, dir, []string{cgo}, append([]string{"go", "test", "-c", "-vet=off"}, args...)...)
	return err
}

// patchModule copies a module to a directory and modifies the copy, because the go command's overlays cannot add files
// to a module. It applies p.edit, removes p.omitImports and adds p.extraFiles. One of the added files defines main, so
// the module's own function main is renamed to "upstream".
func (b *Builder) patchModule(to, module string, p programSpec) error {
	if err := os.CopyFS(to, os.DirFS(module)); err != nil {
		return err
	}
	if err := p.edit.apply(to); err != nil {
		return err
	}
	own := filepath.Join(to, cmp.Or(p.patchedFile, "main.go"))
	content, err := os.ReadFile(own)
	if err != nil {
		return err
	}
	for _, pkg := range p.omitImports {
		content = regexp.MustCompile(`(?m)^\t_ ".*/`+regexp.QuoteMeta(pkg)+`"\n`).ReplaceAll(content, nil)
	}
	if len(p.extraFiles) == 0 {
		return os.WriteFile(own, content, 0o644)
	}
	renamed := bytes.Replace(content, []byte("\nfunc main() {"), []byte("\nfunc upstream() {"), 1)
	if bytes.Equal(renamed, content) {
		return fmt.Errorf("%s has no function main as it had: join its new version otherwise", filepath.Join(module, "main.go"))
	}
	if err := os.WriteFile(own, renamed, 0o644); err != nil {
		return err
	}
	for _, f := range p.extraFiles {
		content, err := os.ReadFile(filepath.Join(b.Module, f))
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(to, filepath.Base(f)), content, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// shareDependencies replaces the go.mod of a module's copy with e2e/go.mod and p.extraModules.
func (b *Builder) shareDependencies(ctx context.Context, dir string, p programSpec) error {
	const script = `cp "$0/go.mod" .; cat "$0/go.sum" "$0/../go.sum" >>go.sum; go mod edit "$@"`
	path, _, _ := strings.Cut(p.module, "@")
	args := []string{"sh", "-ec", script, b.Module, "-module=" + path}
	for _, module := range p.extraModules {
		args = append(args, "-require="+module)
	}
	if _, err := runCommand(ctx, dir, nil, args...); err != nil {
		return err
	}
	// With -mod=mod, the go command adds the indirect requirements.
	_, err := runCommand(ctx, dir, nil, "go", "list", "-mod=mod", "-deps", p.pkg)
	return err
}

// ModuleDir downloads module@version and returns its directory in the module cache.
func ModuleDir(ctx context.Context, module string) (string, error) {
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

// buildPause compiles upstream's pause program, which is written in C. A Go version would cost a megabyte of memory per
// pod.
func (b *Builder) buildPause(ctx context.Context) (string, error) {
	return b.buildCached("pause", cacheKey("pause", pauseVersion, KubernetesVersion), func(out string) error {
		if err := b.EnsurePackages(ctx, "gcc", "libc6-dev"); err != nil {
			return err
		}
		dir, err := ModuleDir(ctx, "k8s.io/kubernetes@"+KubernetesVersion)
		if err != nil {
			return err
		}
		source := filepath.Join(dir, "build", "pause", "linux", "pause.c")
		_, err = runCommand(ctx, dir, nil, "gcc", "-Os", "-s", "-static", "-DVERSION="+pauseVersion, "-o", out, source)
		return err
	})
}
