//go:build e2e

package versions

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/matrix"
)

// denyAll isolates the pods of the matrix scenario, whose checks therefore fail on a node that misses its deletion.
const denyAll = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny-all, namespace: default}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
`

// TestKithWorksOnKine covers the datastore of k3s and k0s. Kith orders policy and label changes by resource version, and
// kine has its own implementation of those versions, of watches and of compaction.
func TestKithWorksOnKine(t *testing.T) {
	spec := matrix.Spec("kine")
	spec.Variant.Datastore = artifacts.Kine
	c := fixture.StartForInstaller(t, spec)
	matrix.Run(c, matrix.Environment{Finally: orderingTest("."), Disturb: func(c *fixture.Cluster) {
		c.MustApply(denyAll)
		c.AwaitKith("status", 0)
		if !c.Step("Compaction", deletePolicyUnseen) {
			t.FailNow()
		}
		matrix.AwaitFeatures(c)
		c.Must(c.PowerCycle(c.NodeName(0))) // kine runs on this node
		c.AwaitKubectlOutput("get --raw /readyz", "ok")
	}})
}

// deletePolicyUnseen deletes denyAll while the worker cannot reach the API server, and returns when no watch can
// deliver that deletion anymore.
func deletePolicyUnseen(c *fixture.Cluster) {
	const policies = "/apis/networking.k8s.io/v1/networkpolicies"
	c.WithInputRule(0, "worker_away", fmt.Sprintf("ip saddr %s tcp dport 6443 reject with tcp reset", c.Members[1].Addresses[0]))
	c.MustKubectl("delete", "networkpolicy", "deny-all")
	var list struct {
		Metadata struct{ ResourceVersion string }
	}
	c.Must(json.Unmarshal([]byte(c.MustKubectl("get", "--raw", policies)), &list))
	c.Must(c.Kill(c.NodeName(0), "kube-apiserver")) // empties the watch cache
	c.Await("kine has compacted the deletion", func() error {
		_, err := c.Kubectl(c.T.Context(), "get", "--raw", policies+"?resourceVersionMatch=Exact&resourceVersion="+list.Metadata.ResourceVersion)
		if err == nil || !strings.Contains(err.Error(), "too old") {
			return fmt.Errorf("list at version %s: got the error %v, want an expired version", list.Metadata.ResourceVersion, err)
		}
		return nil
	})
	fixture.CheckContains(c.T, c.RunOnNode(0, "cat /var/log/kine.log"), "COMPACT deleted")
}
