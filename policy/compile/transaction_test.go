package compile

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// TestPodLifecycleMatchesGoldenTransactions checks the transaction of each step as a pod is attached, its policies
// change, and it is detached.
func TestPodLifecycleMatchesGoldenTransactions(t *testing.T) {
	in := coffeeCluster()
	pay, veth := in.Pods[1], in.Attachments[0]
	shop := policy.Peer{OwnNamespace: true, Pods: mustSelector(t, "app=coffeeshop")}
	first := policy.Policy{
		Namespace: "coffee", Name: "first", Subject: mustSelector(t, "role=api"),
		Ingress: isolatingRules(policy.Rule{Peers: []policy.Peer{shop}, Ports: []policy.Port{tcpPorts(80, 80)}}),
	}
	second := first
	second.Name, second.Ingress = "second", isolatingRules(policy.Rule{Peers: []policy.Peer{shop}, Ports: []policy.Port{tcpPorts(90, 99)}})
	changed := first
	changed.Ingress = isolatingRules(policy.Rule{Peers: []policy.Peer{shop}, Ports: []policy.Port{tcpPorts(81, 81)}})
	c := NewCompiler()
	c.SetNetwork(in.Network)
	c.ReplaceNamespaces(in.Namespaces)
	c.PutPod(in.Pods[0])
	c.PutPod(pay)
	start := c.Commit()
	checkGoldenRuleset(t, "transaction/0-start", c.Ruleset())
	if diff := cmp.Diff(ruleset.Diff(ruleset.Ruleset{}, c.Ruleset()).String(), start.String()); diff != "" {
		t.Errorf("the first transaction does not create the whole ruleset (-want +got):\n%s", diff)
	}
	steps := []struct {
		name  string
		event inputEvent
	}{
		{"1-policy-without-subject", func(c *Compiler) { c.PutPolicy(first) }},
		{"2-pod-attached", func(c *Compiler) { c.PutAttachment(veth) }},
		{"3-policy-changed", func(c *Compiler) { c.PutPolicy(changed) }},
		{"4-second-policy", func(c *Compiler) { c.PutPolicy(second) }},
		{"5-source-gone", func(c *Compiler) { c.DeletePod(in.Pods[0].Key()) }},
		{"6-policies-gone", func(c *Compiler) { c.ReplacePolicies(nil) }},
		{"7-pod-detached", func(c *Compiler) { c.DeleteAttachment(veth.Interface) }},
	}
	for _, s := range steps {
		s.event(c)
		checkGolden(t, "transaction/"+s.name+".nft", c.Commit().String())
	}
}
