package artifacts

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
)

// Datastore names the program that stores the API server's objects.
type Datastore string

const (
	Etcd Datastore = "etcd"
	Kine Datastore = "kine" // with SQLite, as on a single server of k3s or k0s
)

// Variant selects the Kubernetes release and the datastore of a Set. The zero value is KubernetesVersion with etcd.
// kubectl and kubeadm always have KubernetesVersion.
type Variant struct {
	Kubernetes string // one of KubernetesMinors
	Datastore  Datastore
}

// KubernetesMinors returns the minor releases that a Variant can select, such as "1.30", oldest first.
func KubernetesMinors() (minors []string) {
	for _, version := range kubernetesVersions() {
		minors = append(minors, minorOf(version))
	}
	return minors
}

func kubernetesVersions() []string {
	return append(condaKubernetesVersions(), KubernetesVersion, newestKubernetesVersion)
}

func minorOf(version string) string { return version[len("v"):strings.LastIndex(version, ".")] }

// Version returns the full Kubernetes version, such as "v1.30.3", or "" if v.Kubernetes is unknown.
func (v Variant) Version() string {
	i := slices.Index(KubernetesMinors(), cmp.Or(v.Kubernetes, minorOf(KubernetesVersion)))
	if i < 0 {
		return ""
	}
	return kubernetesVersions()[i]
}

func (v Variant) validate() error {
	if v.Version() == "" {
		return fmt.Errorf("unknown Kubernetes release %q: want one of %s", v.Kubernetes, strings.Join(KubernetesMinors(), ", "))
	}
	if v.Datastore != "" && v.Datastore != Etcd && v.Datastore != Kine {
		return fmt.Errorf("unknown datastore %q: want %s or %s", v.Datastore, Etcd, Kine)
	}
	return nil
}

// variantPrograms returns the programs that a Variant adds or replaces, by their path in the Set.
func (b *Builder) variantPrograms(ctx context.Context, v Variant) (paths map[string]string, err error) {
	if err := v.validate(); err != nil {
		return nil, err
	}
	paths = map[string]string{}
	if v.Datastore == Kine {
		if paths["bin/kine"], err = b.buildVariantProgram(ctx, "kine", programSpec{module: kineModule, pkg: "."}); err != nil {
			return nil, err
		}
	}
	for _, name := range kubernetesServers() {
		switch version := v.Version(); version {
		case KubernetesVersion:
		case newestKubernetesVersion:
			paths["bin/"+name], err = b.buildVariantProgram(ctx, name,
				programSpec{localDir: "upstream/newest", pkg: "k8s.io/kubernetes/cmd/" + name, ldflags: kubernetesLDFlags(version)})
		default:
			// kubernetes-server depends on kubernetes-node, which has the kubelet and kube-proxy.
			paths["bin/"+name], err = b.CondaProgram(ctx, "kubernetes-server="+strings.TrimPrefix(version, "v"), name)
		}
		if err != nil {
			return nil, err
		}
	}
	return paths, nil
}

// buildVariantProgram builds a program under a separate lock, so that clusters without the program can start meanwhile.
func (b *Builder) buildVariantProgram(ctx context.Context, name string, p programSpec) (string, error) {
	unlock, err := b.lockDir(filepath.Join(b.Cache, "variants", name))
	if err != nil {
		return "", err
	}
	defer unlock()
	return b.buildProgram(ctx, name, p)
}
