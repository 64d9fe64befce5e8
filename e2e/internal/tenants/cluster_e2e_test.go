//go:build e2e

package tenants

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"k8s.io/client-go/tools/clientcmd"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// shared is the cluster that all tests of this package use. TestMain sets it before the first test.
var shared fixture.Cluster

// agentSettings is the configuration that all tests expect.
const agentSettings = "flows: {history: true}"

func TestMain(m *testing.M) {
	os.Exit(fixture.Suite{Spec: cluster.Spec{Name: "tenants", Nodes: 2}, Settings: []string{agentSettings}}.Run(m, &shared))
}

// kubectl runs kubectl as the cluster's administrator, and returns its standard output.
func kubectl(t *testing.T, args ...string) string {
	t.Helper()
	out, err := shared.Kubectl(t.Context(), args...)
	fixture.Must(t, err)
	return out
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
	fixture.Eventually(t, func() error {
		_, err := shared.Kubectl(t.Context(), "-n", namespace, "wait", "--for=condition=Ready", "pods", "--all", "--timeout=20s")
		return err
	})
}

// restartAgents replaces every agent pod, and waits until the new ones are ready.
func restartAgents(t *testing.T) {
	t.Helper()
	kubectl(t, "-n", "kith-system", "rollout", "restart", "daemonset/kith")
	kubectl(t, "-n", "kith-system", "rollout", "status", "daemonset/kith", fmt.Sprint("--timeout=", fixture.WaitTimeout))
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
	fixture.Eventually(t, func() error {
		_, err := u.kubectl(t, "get", "pods")
		return err
	})
	return u
}

// kubectl runs kubectl as u, and returns its standard output.
func (u user) kubectl(t *testing.T, args ...string) (string, error) {
	return shared.Kubectl(t.Context(), append([]string{"--kubeconfig=" + u.kubeconfig}, args...)...)
}

// cli returns the shared cluster with a CLI that runs as u.
func (u user) cli(t *testing.T) *fixture.Cluster {
	c := shared.For(t)
	c.CLI.Kubeconfig = u.kubeconfig
	return c
}

// awaitTop waits until the output of `kith flows top` contains all the texts, and returns it.
func (u user) awaitTop(t *testing.T, flags []string, texts ...string) (out string) {
	t.Helper()
	fixture.Poller{Timeout: fixture.WaitTimeout, Interval: 3 * time.Second}.Require(t, func() error {
		out, _ = u.cli(t).TryKith(append([]string{"flows", "top", "--limit", "0"}, flags...)...)
		for _, text := range texts {
			if !strings.Contains(out, text) {
				return fmt.Errorf("%q is missing from:\n%s", text, out)
			}
		}
		return nil
	})
	return out
}

func (u user) awaitHistoryVerified(t *testing.T, until time.Time) {
	t.Helper()
	const checkInterval = 5 * time.Minute
	fixture.Poller{Timeout: checkInterval + fixture.WaitTimeout, Interval: 3 * time.Second}.Require(t, func() error {
		text, err := u.kubectl(t, "get", "traffichistory", "kith", "-o", "jsonpath={.completeUntil}")
		if verified, _ := time.Parse(time.RFC3339, strings.TrimSpace(text)); err == nil && !verified.After(until) {
			err = fmt.Errorf("the history is verified until %q, want after %s", text, until)
		}
		return err
	})
}
