//go:build e2e

package upgrade

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// These are the conda-forge packages that the tests install, with their versions.
const (
	helm3Package            = "kubernetes-helm=3.19.0"
	helm4Package            = "kubernetes-helm=4.2.0"
	oldestKubernetesPackage = "kubernetes-server=1.30.3"
	oldestKubectlPackage    = "kubernetes-client=1.30.3"
	etcdPackage             = "etcd=3.4.16"
)

const chartDir = "deploy/helm/kith"

// condaProgram returns the path of a program from a conda-forge package. It installs the package into the artifacts
// cache on first use.
func condaProgram(t *testing.T, spec, program string) string {
	t.Helper()
	path, err := fixture.NewBuilder(t).CondaProgram(t.Context(), spec, program)
	fixture.Must(t, err)
	return path
}

// clusterTool is kubectl or Helm, configured for one cluster. It runs in the root of the checkout.
type clusterTool struct{ path, kubeconfig string }

func (c clusterTool) tryRun(t *testing.T, stdin string, args ...string) (string, error) {
	t.Helper()
	root, err := artifacts.RepoRoot()
	fixture.Must(t, err)
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), c.path, args...)
	cmd.Dir = root
	cmd.Stdin = strings.NewReader(stdin)
	cmd.Stderr = &stderr
	cmd.Env = append(os.Environ(), "KUBECONFIG="+c.kubeconfig, "KUBECACHEDIR="+c.kubeconfig+".cache")
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s%s", cmd, err, out, &stderr)
	}
	return string(out), err
}

func (c clusterTool) run(t *testing.T, args ...string) string {
	t.Helper()
	out, err := c.tryRun(t, "", args...)
	fixture.Must(t, err)
	return out
}

// expectRejection returns an error unless the command fails with the given message.
func (c clusterTool) expectRejection(t *testing.T, message, stdin string, args ...string) error {
	t.Helper()
	if _, err := c.tryRun(t, stdin, args...); err == nil || !strings.Contains(err.Error(), message) {
		return fmt.Errorf("%v: got %v, want an error with %q", args, err, message)
	}
	return nil
}

// apply applies a manifest. It retries, because the API server takes a moment to serve a new CRD and to create the
// service account of a new namespace.
func (c clusterTool) apply(t *testing.T, manifest string) {
	t.Helper()
	fixture.Eventually(t, func() error {
		_, err := c.tryRun(t, manifest, "apply", "-f", "-")
		return err
	})
}

// snapshotObjects records the state of a manifest's objects, and returns a function that checks that none has since
// been deleted, recreated or given another spec.
func (c clusterTool) snapshotObjects(t *testing.T, manifest string) func() {
	t.Helper()
	state := func() string {
		t.Helper()
		out, err := c.tryRun(t, manifest, "get", "-f", "-", "-o",
			"custom-columns=NAME:.metadata.name,UID:.metadata.uid,GENERATION:.metadata.generation,DELETED:.metadata.deletionTimestamp")
		fixture.Must(t, err)
		return out
	}
	before := state()
	return func() {
		t.Helper()
		if after := state(); after != before {
			t.Errorf("the user's objects changed from\n%sto\n%s", before, after)
		}
	}
}

// checkUninstalled fails if an object of the manifest remains, other than the CRD and the namespace.
func (c clusterTool) checkUninstalled(t *testing.T) {
	t.Helper()
	const want = "customresourcedefinition.apiextensions.k8s.io/" + clusterPolicyCRD + "\ncustomresourcedefinition.apiextensions.k8s.io/traffichistories.kith.network\ncustomresourcedefinition.apiextensions.k8s.io/egressgateways.kith.network\ncustomresourcedefinition.apiextensions.k8s.io/nodefirewalls.kith.network\nnamespace/kith-system\n"
	if got := c.run(t, "get", "-f", "deploy/kith.yaml", "--ignore-not-found", "-o", "name"); got != want {
		t.Errorf("uninstalling left\n%swant\n%s", got, want)
	}
	// The release may have admission policies that the checkout's manifest lacks.
	if got := c.run(t, "get", "validatingadmissionpolicies,validatingadmissionpolicybindings", "-o", "name"); strings.Contains(got, "/kith") {
		t.Errorf("uninstalling left\n%s", got)
	}
}

// exportRelease returns a temporary directory that contains a release's deploy directory.
func exportRelease(t *testing.T, r artifacts.Release) string {
	t.Helper()
	dir := t.TempDir()
	fixture.Must(t, fixture.NewBuilder(t).ExportCommit(t.Context(), r.Commit, dir, "deploy"))
	return dir
}

// helmInstall installs a Kith release with Helm, as that release's README describes. It returns the --namespace flag
// for later Helm commands.
func helmInstall(t *testing.T, helm clusterTool, r artifacts.Release) string {
	t.Helper()
	const namespace = "--namespace=kith-system"
	helm.run(t, "install", "kith", filepath.Join(exportRelease(t, r), chartDir), namespace, "--create-namespace", "--set=config.wireguard.port=51830")
	return namespace
}
