//go:build e2e

package upgrade

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/testport"
)

const clusterPolicyCRD = "clusternetworkpolicies.policy.networking.k8s.io"

const networksPolicy = `
apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: networks}
spec: {tier: Admin, priority: 1, subject: {namespaces: {}}, egress: [{action: Deny, to: [{networks: [192.0.2.0/24, "2001:db8::/32"]}]}]}
`

// TestKithInstallsOnOldestSupportedKubernetes installs, upgrades and uninstalls Kith on the oldest supported API
// server, without any nodes.
func TestKithInstallsOnOldestSupportedKubernetes(t *testing.T) {
	fixture.SkipUnlessFull(t, "needs Helm and an old API server from conda-forge")
	kubectl := startOldestAPIServer(t)
	kubectl.run(t, "apply", "-f", "deploy/kith.yaml")
	kubectl.apply(t, networksPolicy)
	checkPolicy := kubectl.snapshotObjects(t, networksPolicy)
	fixture.Must(t, kubectl.expectRejection(t, "cidr", strings.Replace(networksPolicy, "/24", "/33", 1), "apply", "-f", "-"))
	t.Run("Admission", func(t *testing.T) { testAdmission(t, kubectl) })
	t.Run("PolicyReader", func(t *testing.T) { testPolicyReader(t, kubectl) })
	t.Run("NewerCRD", func(t *testing.T) { testNewerCRD(t, kubectl) })

	// Deleting the manifest must not delete the CRD, which would delete the user's policies.
	fixture.Must(t, kubectl.expectRejection(t, "the CRD was kept", "", "delete", "-f", "deploy/kith.yaml", "--wait=false"))
	checkPolicy()
	// Finalize the deleted namespace by hand, because no namespace controller runs here.
	_, err := kubectl.tryRun(t, `{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"kith-system"}}`,
		"replace", "--raw", "/api/v1/namespaces/kith-system/finalize", "-f", "-")
	fixture.Must(t, err)
	fixture.Eventually(t, func() error {
		_, err := kubectl.tryRun(t, "", "delete", "crd", clusterPolicyCRD)
		return err
	})

	for namespace, version := range map[string]string{"kube-system": helm3Package, "default": helm4Package} {
		t.Run(namespace, func(t *testing.T) {
			helm := clusterTool{condaProgram(t, version, "helm"), kubectl.kubeconfig}
			helm.run(t, "install", "kith", chartDir, "-n", namespace, "--set=imagePullSecrets[0].name=login,createNamespace=true")
			agent := "--as=system:serviceaccount:" + namespace + ":kith"
			kubectl.run(t, "auth", "can-i", agent, "get", "secret/kith-gossip", "-n", namespace)
			kubectl.run(t, "auth", "can-i", agent, "list", "services", "-n", "kube-system")
			kubectl.run(t, "auth", "can-i", agent, "get", "endpointslices/kubernetes", "-n", "default")
			helm.run(t, "uninstall", "kith", "-n", namespace, "--no-hooks") // no node could run the hook
		})
	}
}

// testAdmission checks that Kith's admission policies compile on this Kubernetes version, and reject only what they
// should.
func testAdmission(t *testing.T, kubectl clusterTool) {
	const agent = "--as=system:serviceaccount:kith-system:kith"
	kubectl.apply(t, "apiVersion: v1\nkind: Node\nmetadata: {name: n1}\n")
	fixture.Eventually(t, func() error {
		return kubectl.expectRejection(t, "only create the Secret", "", agent, "-n", "kith-system", "create", "secret", "generic", "other", "--dry-run=server")
	})
	kubectl.run(t, agent, "-n", "kith-system", "create", "secret", "generic", "kith-gossip", "--from-literal=key=x", "--dry-run=server")
	fixture.Must(t, kubectl.expectRejection(t, "its own Kith agent", "", "annotate", "node", "n1", "kith.network/claim=x"))
	fixture.Must(t, kubectl.expectRejection(t, "the Node that it runs on", "", agent, "annotate", "node", "n1", "kith.network/claim=x"))
	kubectl.run(t, "-n", "kith-system", "run", "agent", "--image=kith", `--overrides={"spec":{"nodeName":"n1","serviceAccountName":"kith"}}`)
	token := kubectl.run(t, "-n", "kith-system", "create", "token", "kith", "--bound-object-kind=Pod", "--bound-object-name=agent")
	kubectl.run(t, "--token="+strings.TrimSpace(token), "annotate", "node", "n1", "kith.network/claim=x")
}

func testPolicyReader(t *testing.T, kubectl clusterTool) {
	kubectl.run(t, "create", "clusterrolebinding", "reader", "--clusterrole=kith-policy-reader", "--user=reader")
	fixture.Eventually(t, func() error {
		_, err := kubectl.tryRun(t, "", "--as=reader", "get", "-A", "namespaces,nodes,pods,services,endpointslices,networkpolicies,"+clusterPolicyCRD)
		return err
	})
	for _, request := range []string{"get secrets", "create pods --subresource=exec", "patch networkpolicies"} {
		fixture.Must(t, kubectl.expectRejection(t, "\nno\n", "", strings.Fields("--as=reader -n kith-system auth can-i "+request)...))
	}
}

// testNewerCRD checks that applying Kith's manifest does not downgrade a newer CRD. This matters for tools such as Argo
// CD, which render the chart without access to the cluster.
func testNewerCRD(t *testing.T, kubectl clusterTool) {
	const key = "policy.networking.k8s.io/bundle-version"
	for _, version := range []string{"v0.9.1", "v0.10.0", "v1.0.0-rc.1"} {
		kubectl.run(t, "annotate", "--overwrite", "crd", clusterPolicyCRD, key+"="+version)
	}
	fixture.Must(t, kubectl.expectRejection(t, "clusterNetworkPolicies.install=false", "", "apply", "-f", "deploy/kith.yaml"))
	kubectl.run(t, "annotate", "crd", clusterPolicyCRD, key+"-")
}

func startOldestAPIServer(t *testing.T) clusterTool {
	t.Helper()
	return startAPIServer(t, condaProgram(t, etcdPackage, "etcd"), condaProgram(t, oldestKubernetesPackage, "kube-apiserver"), condaProgram(t, oldestKubectlPackage, "kubectl"))
}

// startCurrentAPIServer runs the API server of the test clusters, which needs nothing from conda-forge.
func startCurrentAPIServer(t *testing.T) clusterTool {
	t.Helper()
	set, err := fixture.NewBuilder(t).ClusterSet(t.Context(), artifacts.Demo)
	fixture.Must(t, err)
	return startAPIServer(t, set.Bin("etcd"), set.Bin("kube-apiserver"), set.Bin("kubectl"))
}

// startAPIServer runs etcd and the API server on the loopback address until the test ends. Its arguments are the paths
// of etcd, kube-apiserver and kubectl.
func startAPIServer(t *testing.T, store, server, client string) clusterTool {
	t.Helper()
	dir, token := t.TempDir(), rand.Text()
	port := testport.Reserve(t).Port()
	kubectl := clusterTool{client, filepath.Join(dir, "kubeconfig")}
	fixture.Must(t, os.WriteFile(kubectl.kubeconfig, fmt.Appendf(nil, `
clusters: [{name: test, cluster: {server: "https://127.0.0.1:%d", certificate-authority: apiserver.crt}}]
users: [{name: test, user: {token: %q}}]
contexts: [{name: test, context: {cluster: test, user: test}}]
current-context: test
`, port, token), 0o600))
	fixture.Must(t, os.WriteFile(filepath.Join(dir, "tokens"), []byte(token+",admin,admin,system:masters\n"), 0o600))
	startInBackground(t, dir, store, "--listen-client-urls=unix://client:0", "--advertise-client-urls=unix://client:0",
		"--listen-peer-urls=unix://peer:0", "--unsafe-no-fsync")
	startInBackground(t, dir, server, "--etcd-servers=unix://"+dir+"/client:0", "--cert-dir=.", fmt.Sprint("--secure-port=", port),
		"--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none",
		"--token-auth-file=tokens", "--authorization-mode=RBAC", "--service-cluster-ip-range=10.96.0.0/16",
		"--service-account-issuer=https://kubernetes.default.svc", "--service-account-key-file=apiserver.key",
		"--service-account-signing-key-file=apiserver.key")
	fixture.Eventually(t, func() error {
		_, err := kubectl.tryRun(t, "", "get", "--raw", "/readyz")
		return err
	})
	return kubectl
}

// startInBackground runs a server until the test ends, and logs the end of its output if the test failed.
func startInBackground(t *testing.T, dir, program string, args ...string) {
	t.Helper()
	var out strings.Builder
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir = dir
	cmd.Stdout = &out
	cmd.Stderr = &out
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	fixture.Must(t, cmd.Start())
	t.Cleanup(func() {
		if err := cmd.Wait(); t.Failed() {
			t.Logf("%s: %v\n%s", program, err, out.String()[max(0, out.Len()-2000):])
		}
	})
}
