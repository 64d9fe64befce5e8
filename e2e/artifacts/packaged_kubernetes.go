package artifacts

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/kithnet/kith/e2e/released"
)

// kubernetesEnv is the environment variable that, when set to "packaged", makes a Builder take Kubernetes from where the
// demo does. CI sets it, because compiling Kubernetes takes about 10 minutes.
const kubernetesEnv = "KITH_E2E_KUBERNETES"

// newReleaseSource returns the source of upstream's release binaries. It has none if downloads are off.
func (b *Builder) newReleaseSource() *released.Source {
	var files []released.File
	if os.Getenv(downloadsEnv) != "off" {
		files = upstreamReleases()
	}
	return released.New(filepath.Join(b.Cache, "released"), files, b.Logf)
}

// installCondaKubernetes installs conda-forge's Kubernetes and CoreDNS, and returns the directory of their programs.
func (b *Builder) installCondaKubernetes(ctx context.Context) (string, error) {
	return b.installConda(ctx, "kubernetes-server=1.34.3", "kubernetes-client=1.34.3", "coredns=1.8.4")
}

// findPackagedKubernetes returns the path of a Kubernetes command from upstream's release, or else from conda-forge. If
// neither is available, it returns "", and b compiles Kubernetes from then on. Unlike the demo, it does not prefer a
// Kubernetes that was compiled earlier, so that the version under test does not depend on the cache.
func (b *Builder) findPackagedKubernetes(ctx context.Context, name string) string {
	if path := b.kubernetesRelease.Program(ctx, name); path != "" {
		return path
	}
	bin, err := b.installCondaKubernetes(ctx)
	if err != nil {
		b.Logf("NOTICE: using a compiled Kubernetes, because there is no package: %v", err)
		b.kubernetesRelease = nil
		return ""
	}
	return filepath.Join(bin, name)
}

// KubeadmVersion returns the version of a kubeadm, such as "v1.36.3". That of conda-forge is older than
// KubernetesVersion.
func KubeadmVersion(ctx context.Context, kubeadm string) (string, error) {
	cmd := newCommand(ctx, "", nil, []string{kubeadm, "version", "--output=short"})
	cmd.Args[0] = "kubeadm" // selects the command of the multi-call binary
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s version: %w", kubeadm, err)
	}
	return strings.TrimSpace(string(out)), nil
}
