//go:build e2e

package inputs

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

func TestStatusVerifiesThatNodesFollowTheAPIServer(t *testing.T) {
	c := fixture.Start(t, cluster.Spec{Name: "inputs", Nodes: 2})
	c.CLI.Outside = true
	c.Must(c.InstallKith(t.Context()))
	c.AwaitKith("status", 0)

	checkWaitRequestsChecks(c)
	checkChurnDoesNotFailStatus(c)
	checkStaleNodesAreNamed(c)
	checkMissingCRDIsReported(c)
	checkAgentOutlivesClusterIP(c)
	checkEditedInstallationIsReported(c)
}

func policy(name string) string {
	return "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: " + name + ", namespace: default}\nspec: {podSelector: {}}\n---\n"
}

// checkWaitRequestsChecks compares the command with the agents' periodic checks, which are at least 26 seconds apart.
// Without a request, each run after the first would have to wait for the next one.
func checkWaitRequestsChecks(c *fixture.Cluster) {
	var durations []time.Duration
	for range 4 {
		start := time.Now()
		c.MustKith("status --wait", 0)
		durations = append(durations, time.Since(start).Round(time.Millisecond))
	}
	c.T.Logf("kith status --wait took %v", durations)
	if got := slices.Min(durations[1:]); got > 15*time.Second {
		c.T.Errorf("the quickest run took %s, want much less than the period of the checks", got)
	}
}

func checkChurnDoesNotFailStatus(c *fixture.Cluster) {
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
		_, err := c.CheckKith("status", 0)
		c.Must(err)
	}
	c.T.Logf("status passed %d times during the changes", runs)
}

func checkStaleNodesAreNamed(c *fixture.Cluster) {
	role := c.MustKubectl("get", "clusterrole", "kith", "-o", "jsonpath={.rules}")
	c.MustKubectl("patch", "clusterrole", "kith", "-p", `{"rules":`+strings.Replace(role, `"networkpolicies"`, `"none"`, 1)+"}")
	c.AwaitKith("status", 1, "error InputStale", "networkpolicies", "forbidden")
	c.Must(c.Apply(c.T.Context(), policy("unseen")))
	c.MustKith("status", 1, "error NodeBehind: the node has not applied the API server's current networkpolicies\n  Seen on: "+c.Members[0].Name)
	c.MustKubectl("patch", "clusterrole", "kith", "-p", `{"rules":`+role+"}")
	c.AwaitKith("status", 0)
}

func checkMissingCRDIsReported(c *fixture.Cluster) {
	spec := c.MustKubectl("get", "crd", "nodefirewalls.kith.network", "-o", "jsonpath={.spec}")
	c.MustKubectl("annotate", "crd", "nodefirewalls.kith.network", "kith.network/allow-deletion=true")
	c.MustKubectl("delete", "crd", "nodefirewalls.kith.network")
	c.AwaitKith("status", 1, "error CRDMissing", "nodefirewalls")
	c.Must(c.Apply(c.T.Context(), "apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\nmetadata: {name: nodefirewalls.kith.network}\nspec: "+spec))
	c.AwaitKith("status", 0)
}

func checkAgentOutlivesClusterIP(c *fixture.Cluster) {
	node, clusterIP := c.Members[1].Name, c.MustKubectl("get", "service", "kubernetes", "-o", "jsonpath={.spec.clusterIP}")
	c.MustExec(node, "nft", "table ip broken { chain output { type filter hook output priority raw; ip daddr "+clusterIP+" drop; }; }")
	c.Must(c.Kill(node, "kith-agent"))
	c.Must(c.Apply(c.T.Context(), policy("after-flush")))
	c.AwaitKith("status", 0)
}

func checkEditedInstallationIsReported(c *fixture.Cluster) {
	c.MustKubectl("delete", "validatingadmissionpolicybinding", "kith-keep-crds")
	c.MustKith("status", 0, "are missing: kith-keep-crds\n")
	c.MustKubectl("-n", "kith-system", "patch", "configmap", "kith", "-p", `data: {kith.yaml: "policy: {tenantAudit: false}"}`)
	c.MustKith("status", 1, "error NodeBehind: the agent runs without the ConfigMap's policy.tenantAudit")
	c.MustKubectl("-n", "kith-system", "patch", "daemonset", "kith", "-p",
		"spec: {template: {spec: {nodeSelector: {kubernetes.io/hostname: "+c.Members[0].Name+"}}}}")
	c.AwaitKith("status", 1, "error AgentUnavailable: node "+c.Members[1].Name+": it is part of the mesh")
}
