//go:build e2e

package inputs

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

type testCluster struct{ *fixture.Cluster }

func TestStatusVerifiesThatNodesFollowTheAPIServer(t *testing.T) {
	builder, err := artifacts.New(t.Output())
	fixture.Must(t, err)
	set, err := builder.Cluster(t.Context(), artifacts.Tests)
	fixture.Must(t, err)
	image, err := builder.Kith(t.Context())
	fixture.Must(t, err)
	c := testCluster{Cluster: fixture.StartCluster(t, builder, set, cluster.Spec{Name: "inputs", Nodes: 2, Stack: cluster.IPv4})}
	c.Must(c.FenceHost())
	c.Must(c.Install(t.Context(), image, filepath.Join(c.RepoRoot, "deploy", "kith.yaml")))
	c.awaitStatus(0)

	c.checkChurnDoesNotFailStatus()
	c.checkStaleNodesAreNamed()
	c.checkMissingCRDIsReported()
	c.checkAgentOutlivesClusterIP()
	c.checkEditedInstallationIsReported()
}

func (c testCluster) status(exitCode int, texts ...string) error {
	cmd := c.OutsideCommand(c.T.Context(), filepath.Join(c.RepoRoot, "build", "image", "kith"), "--kubeconfig", c.Kubeconfig(), "status")
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != exitCode || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(string(out), text) }) {
		return fmt.Errorf("kith status: got %v, want exit code %d and %q:\n%s", err, exitCode, texts, out)
	}
	return nil
}

func (c testCluster) awaitStatus(exitCode int, texts ...string) {
	c.T.Helper()
	fixture.Poller{Timeout: 3 * time.Minute, Interval: 2 * time.Second}.Await(c.T, fmt.Sprintf("status exits with %d and prints %q", exitCode, texts),
		func() error { return c.status(exitCode, texts...) })
}

func policy(name string) string {
	return "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: " + name + ", namespace: default}\nspec: {podSelector: {}}\n---\n"
}

func (c testCluster) checkChurnDoesNotFailStatus() {
	var objects strings.Builder
	for i := range 20 {
		objects.WriteString(policy(fmt.Sprint("churn-", i)))
		fmt.Fprintf(&objects, "apiVersion: v1\nkind: Pod\nmetadata: {name: churn-%d, namespace: default}\nspec: {schedulerName: none, containers: [{name: a, image: a}]}\n---\n", i)
	}
	c.Must(c.Apply(c.T.Context(), objects.String()))
	var churn sync.WaitGroup
	defer churn.Wait()
	ctx, finish := context.WithCancel(c.T.Context())
	defer finish()
	churn.Go(func() {
		defer finish()
		for round := range 10 {
			if _, err := c.Kubectl(ctx, "label", "--overwrite", "--all", "pods,networkpolicies,namespaces,nodes", fmt.Sprint("round=", round)); err != nil {
				c.T.Error(err)
				return
			}
		}
	})
	runs := 0
	for ; ctx.Err() == nil; runs++ {
		c.Must(c.status(0))
	}
	c.T.Logf("status passed %d times during the changes", runs)
}

func (c testCluster) checkStaleNodesAreNamed() {
	role := c.MustKubectl("get", "clusterrole", "kith", "-o", "jsonpath={.rules}")
	c.MustKubectl("patch", "clusterrole", "kith", "-p", `{"rules":`+strings.Replace(role, `"networkpolicies"`, `"none"`, 1)+"}")
	c.awaitStatus(1, "error InputStale", "networkpolicies", "forbidden")
	c.Must(c.Apply(c.T.Context(), policy("unseen")))
	c.Must(c.status(1, "error NodeBehind: the node has not applied the API server's current networkpolicies\n  Seen on: "+c.Members[0].Name))
	c.MustKubectl("patch", "clusterrole", "kith", "-p", `{"rules":`+role+"}")
	c.awaitStatus(0)
}

func (c testCluster) checkMissingCRDIsReported() {
	spec := c.MustKubectl("get", "crd", "nodefirewalls.kith.network", "-o", "jsonpath={.spec}")
	c.MustKubectl("annotate", "crd", "nodefirewalls.kith.network", "kith.network/allow-deletion=true")
	c.MustKubectl("delete", "crd", "nodefirewalls.kith.network")
	c.awaitStatus(1, "error CRDMissing", "nodefirewalls")
	c.Must(c.Apply(c.T.Context(), "apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\nmetadata: {name: nodefirewalls.kith.network}\nspec: "+spec))
	c.awaitStatus(0)
}

func (c testCluster) checkAgentOutlivesClusterIP() {
	node, clusterIP := c.Members[1].Name, c.MustKubectl("get", "service", "kubernetes", "-o", "jsonpath={.spec.clusterIP}")
	c.MustExec(node, "nft", "table ip broken { chain output { type filter hook output priority raw; ip daddr "+clusterIP+" drop; }; }")
	c.Must(c.Kill(node, "kith-agent"))
	c.Must(c.Apply(c.T.Context(), policy("after-flush")))
	c.awaitStatus(0)
}

func (c testCluster) checkEditedInstallationIsReported() {
	c.MustKubectl("delete", "validatingadmissionpolicybinding", "kith-keep-crds")
	c.Must(c.status(0, "are missing: kith-keep-crds\n"))
	c.MustKubectl("-n", "kith-system", "patch", "configmap", "kith", "-p", `data: {kith.yaml: "policy: {tenantAudit: false}"}`)
	c.Must(c.status(1, "error NodeBehind: the agent runs without the ConfigMap's policy.tenantAudit"))
	c.MustKubectl("-n", "kith-system", "patch", "daemonset", "kith", "-p",
		"spec: {template: {spec: {nodeSelector: {kubernetes.io/hostname: "+c.Members[0].Name+"}}}}")
	c.awaitStatus(1, "error AgentUnavailable: node "+c.Members[1].Name+": it is part of the mesh")
}
