//go:build e2e

package tenants

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"k8s.io/client-go/tools/clientcmd"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// waitTimeout only stops a test that hangs. It does not assert speed.
const waitTimeout = 4 * time.Minute

// shared is the cluster that all tests of this package use. TestMain sets it before the first test.
var shared struct {
	*cluster.Cluster
	builder      *artifacts.Builder
	repoRoot     string
	cliPath      string
	imageArchive string
}

func TestMain(m *testing.M) {
	code, err := runWithCluster(m)
	if err != nil {
		fmt.Fprintln(os.Stderr, "tenants:", err)
		code = 1
	}
	os.Exit(code)
}

// runWithCluster starts the cluster, runs the tests, and stops the cluster, even if interrupted.
func runWithCluster(m *testing.M) (code int, err error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	err = startCluster(ctx)
	if shared.Cluster == nil {
		return 1, err
	}
	if err == nil {
		defer context.AfterFunc(ctx, func() {
			fmt.Fprintln(os.Stderr, "tenants: interrupted:", shared.Down())
			os.Exit(130)
		})()
		code = m.Run()
	}
	if err != nil || code != 0 {
		dir := filepath.Join(shared.repoRoot, "build", "logs", shared.Name+"-nodes")
		fmt.Fprintf(os.Stderr, "the nodes' logs are in %s (%v)\n", dir, shared.SaveLogs(context.Background(), dir))
	}
	return code, errors.Join(err, shared.Down())
}

func startCluster(ctx context.Context) (err error) {
	if os.Geteuid() != 0 {
		return errors.New("these tests create network namespaces and mounts: run them as root")
	}
	nodes, err := strconv.Atoi(cmp.Or(os.Getenv("KITH_E2E_NODES"), "2"))
	if err != nil {
		return fmt.Errorf("KITH_E2E_NODES: %w", err)
	}
	if shared.builder, err = artifacts.New(os.Stderr); err != nil {
		return err
	}
	shared.repoRoot = filepath.Dir(shared.builder.Module)
	set, err := shared.builder.Cluster(ctx, artifacts.Tests)
	if err != nil {
		return err
	}
	if shared.imageArchive, err = shared.builder.Kith(ctx); err != nil {
		return err
	}
	shared.cliPath = filepath.Join(filepath.Dir(shared.imageArchive), "image", "kith")
	spec := cluster.Spec{Name: cmp.Or(os.Getenv("KITH_E2E_NAME"), "tenants"), Nodes: nodes, CNI: cluster.Kith, Owner: cluster.Self(),
		Stack: cmp.Or(cluster.Stack(os.Getenv("KITH_E2E_STACK")), cluster.IPv4)}
	if shared.Cluster, err = cluster.Up(ctx, filepath.Join(shared.builder.Cache, "run"), spec, set, os.Stderr); err != nil {
		return err
	}
	return installKith(ctx)
}

// installKith installs this checkout's Kith with the configuration that all tests expect.
func installKith(ctx context.Context) error {
	return shared.InstallWithConfig(ctx, shared.imageArchive, filepath.Join(shared.repoRoot, "deploy", "kith.yaml"), "flows: {history: true}")
}

func eventually(t *testing.T, check func() error) {
	t.Helper()
	fixture.Poller{Timeout: waitTimeout, Interval: 500 * time.Millisecond}.Require(t, check)
}

func checkContains(t *testing.T, text string, wanted ...string) {
	t.Helper()
	for _, want := range wanted {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing from:\n%s", want, text)
		}
	}
}

// kubectl runs kubectl as the cluster's administrator, and returns its standard output.
func kubectl(t *testing.T, args ...string) string {
	t.Helper()
	out, err := shared.Kubectl(t.Context(), args...)
	fixture.Must(t, err)
	return out
}

// apply applies a manifest as the cluster's administrator. It retries, because the API server rejects pods until their
// namespace has its service account.
func apply(t *testing.T, manifest string) {
	t.Helper()
	eventually(t, func() error { return shared.Apply(t.Context(), manifest) })
}

// createNamespace creates a namespace, and deletes it when the test ends.
func createNamespace(t *testing.T, name string) {
	t.Helper()
	kubectl(t, "create", "namespace", name)
	t.Cleanup(func() {
		if _, err := shared.Kubectl(context.Background(), "delete", "namespace", name, "--ignore-not-found", "--wait=false"); err != nil {
			t.Error(err)
		}
	})
}

// awaitPods waits until all pods of a namespace are ready.
func awaitPods(t *testing.T, namespace string) {
	t.Helper()
	eventually(t, func() error {
		_, err := shared.Kubectl(t.Context(), "-n", namespace, "wait", "--for=condition=Ready", "pods", "--all", "--timeout=20s")
		return err
	})
}

// restartAgents replaces every agent pod, and waits until the new ones are ready.
func restartAgents(t *testing.T) {
	t.Helper()
	kubectl(t, "-n", "kith-system", "rollout", "restart", "daemonset/kith")
	kubectl(t, "-n", "kith-system", "rollout", "status", "daemonset/kith", fmt.Sprint("--timeout=", waitTimeout))
}

// user runs commands with one kubeconfig.
type user struct{ kubeconfig string }

func clusterAdmin() user { return user{shared.Kubeconfig()} }

// namespaceUser returns a user whose only permission is a built-in role, such as admin or view, in one namespace. That
// namespace is the default of the user's kubeconfig.
func namespaceUser(t *testing.T, namespace, role string) user {
	t.Helper()
	account := "user-" + role
	kubectl(t, "-n", namespace, "create", "serviceaccount", account)
	kubectl(t, "-n", namespace, "create", "rolebinding", account, "--clusterrole="+role, "--serviceaccount="+namespace+":"+account)
	config, err := clientcmd.LoadFromFile(shared.Kubeconfig())
	fixture.Must(t, err)
	current := config.Contexts[config.CurrentContext]
	current.Namespace = namespace
	credentials := config.AuthInfos[current.AuthInfo]
	credentials.ClientCertificate, credentials.ClientKey = "", ""
	credentials.ClientCertificateData, credentials.ClientKeyData = nil, nil
	credentials.Token = strings.TrimSpace(kubectl(t, "-n", namespace, "create", "token", account))
	u := user{filepath.Join(t.TempDir(), "kubeconfig")}
	fixture.Must(t, clientcmd.WriteToFile(*config, u.kubeconfig))
	// The authorizer learns of a new binding asynchronously.
	eventually(t, func() error {
		_, err := u.kubectl(t, "get", "pods")
		return err
	})
	return u
}

// kubectl runs kubectl as u, and returns its standard output.
func (u user) kubectl(t *testing.T, args ...string) (string, error) {
	return shared.Kubectl(t.Context(), append([]string{"--kubeconfig=" + u.kubeconfig}, args...)...)
}

// kithCommand returns a command that runs the CLI as u.
func (u user) kithCommand(t *testing.T, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), shared.cliPath, append([]string{"--request-timeout=1m"}, args...)...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+u.kubeconfig)
	return cmd
}

// tryKith runs the CLI as u, and returns its combined output and its exit code.
func (u user) tryKith(t *testing.T, args ...string) (string, int) {
	t.Helper()
	cmd := u.kithCommand(t, args...)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		t.Fatal(err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

// runKith runs the CLI as u, requires the given exit code, and returns its combined output.
func (u user) runKith(t *testing.T, wantCode int, args ...string) string {
	t.Helper()
	out, code := u.tryKith(t, args...)
	if code != wantCode {
		t.Fatalf("kith %s: got exit code %d, want %d\n%s", strings.Join(args, " "), code, wantCode, out)
	}
	t.Logf("kith %s\n%s", strings.Join(args, " "), out)
	return out
}
