package agent

import (
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	policykube "github.com/kithnet/kith/policy/kube"
)

// TestAddingPolicyProvidesItsNodeLabels checks that adding a policy also gives the enforcer the Node labels that the
// policy selects on. The test does not run watchNodes, so the labels cannot arrive in any other way.
func TestAddingPolicyProvidesItsNodeLabels(t *testing.T) {
	database := newAPINode("n2", 2, "192.0.2.2", "10.244.2.0/24")
	database.Labels = map[string]string{"role": "db", "unused": "x"}
	a := newAgentWithNodes(t, newAPINode("n1", 1, "192.0.2.1", "10.244.1.0/24"), database)
	a.mesh.nodeWatch.UseLabels(overlay.SiteLabel)
	a.propagateNodes()
	a.withCompiler(func(c *compile.Compiler) {
		c.PutNamespace(identity.Namespace{Name: "a"})
		c.PutPod(identity.Pod{Namespace: "a", Name: "client"})
		c.PutAttachment(compile.Attachment{Pod: identity.PodKey{Namespace: "a", Name: "client"}, Interface: "kith-1", Addresses: kithtest.Addrs("10.244.1.5")})
	})
	before := strings.Count(a.rulesetText(), "192.0.2.2")
	deny := policy.Policy{
		Tier: policy.Admin, Name: "deny", Namespaces: labels.Everything(), Subject: labels.Everything(),
		Egress: &policy.Rules{{Action: policy.Deny, AllPorts: true, Peers: []policy.Peer{{Nodes: labels.SelectorFromSet(labels.Set{"role": "db"})}}}},
	}
	a.policy.onPolicyChanges([]policykube.Change{{Name: deny.Key(), Put: &deny}})
	if table := a.rulesetText(); strings.Count(table, "192.0.2.2") <= before {
		t.Errorf("the policy does not match the labeled node:\n%s", table)
	}
	if node, _ := a.mesh.validatedNodes.Get("n2"); len(node.Labels) != 1 {
		t.Errorf("the mesh and its cache have the labels %v, want only role", node.Labels)
	}
}
