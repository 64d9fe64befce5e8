package compile

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
	"github.com/kithnet/kith/policy/ruleset"
)

func formatElements(r ruleset.Ruleset, set string) []string {
	var out []string
	for _, line := range strings.Split(ruleset.Ruleset{Sets: map[string]*ruleset.Set{set: r.Sets[set]}}.String(), "\n") {
		if s, ok := strings.CutPrefix(line, "\t\t\t"); ok {
			out = append(out, strings.TrimSuffix(s, ","))
		}
	}
	return out
}

// TestInterfaceIsUnblockedOnlyWhenPodIsKnown checks that a pod's interface stays blocked until the pod and its
// namespace are known, that a pod with the same name but another UID does not unblock the interface, and that the
// unblocking transaction also installs the pod's policies.
func TestInterfaceIsUnblockedOnlyWhenPodIsKnown(t *testing.T) {
	in := coffeeCluster()
	in.Policies = []policy.Policy{{Namespace: "coffee", Name: "deny", Subject: mustSelector(t, "*"), Ingress: isolatingRules()}}
	pay, veth := in.Pods[1], in.Attachments[0]
	c := NewCompiler()
	c.SetNetwork(in.Network)
	c.ReplacePolicies(in.Policies)
	c.PutAttachment(veth)
	c.Commit()
	steps := []struct {
		name     string
		event    inputEvent
		wantOpen bool
	}{
		{"attachment alone", func(*Compiler) {}, false},
		{"pod without namespace", func(c *Compiler) { c.PutPod(pay) }, false},
		{"namespace added", func(c *Compiler) { c.PutNamespace(in.Namespaces[0]) }, true},
		{"pod with the same name but another UID", func(c *Compiler) { o := pay; o.UID = "other"; c.PutPod(o) }, false},
		{"original pod without IPs in its status", func(c *Compiler) { p := pay; p.Addresses = nil; c.PutPod(p) }, true},
		{"pod deleted before its attachment", func(c *Compiler) { c.DeletePod(pay.Key()) }, false},
		{"pod recreated", func(c *Compiler) { c.PutPod(pay) }, true},
		{"attachment deleted", func(c *Compiler) { c.DeleteAttachment(veth.Interface) }, false},
	}
	for _, s := range steps {
		s.event(c)
		tx := c.Commit()
		if got := c.IsUnblocked(veth.Interface); got != s.wantOpen {
			t.Errorf("%s: open is %t, want %t", s.name, got, s.wantOpen)
		}
		opens, chains := 0, 0
		for _, e := range tx.AddElements {
			if e.UnblocksPod() {
				opens++
			} else if opens > 0 {
				t.Errorf("%s: an element of %s comes after the elements that open the interface", s.name, e.Set)
			}
			if e.Set == ruleset.MapIngress4 {
				chains++
			}
		}
		if opens > 0 && chains == 0 {
			t.Errorf("%s: the transaction opens the interface without the pod's chain:\n%s", s.name, tx)
		}
	}
}

// TestLocalPodGetsIdentityBeforeItsStatusHasAnIP checks that a local pod is mapped to its identity before its IP
// appears in its status.
func TestLocalPodGetsIdentityBeforeItsStatusHasAnIP(t *testing.T) {
	in := coffeeCluster()
	in.Pods[2].Addresses = nil
	in.Policies = []policy.Policy{{
		Namespace: "coffee", Name: "tea", Subject: mustSelector(t, "*"),
		Ingress: isolatingRules(policy.Rule{AllPorts: true, Peers: []policy.Peer{{Namespaces: mustSelector(t, "team=b"), Pods: mustSelector(t, "*")}}}),
	}}
	r := Compile(in)
	if got := formatElements(r, ruleset.MapIdentity4); len(got) != 1 || !strings.HasPrefix(got[0], "10.244.1.11 : ") {
		t.Errorf("identity4 is %v, want 10.244.1.11 alone", got)
	}
}

// TestNamedPortResolvesPerPodInIPBlock checks that an ipBlock with a named port matches each pod in the block on that
// pod's own port number.
func TestNamedPortResolvesPerPodInIPBlock(t *testing.T) {
	in := coffeeCluster()
	in.Policies = []policy.Policy{{
		Namespace: "coffee", Name: "named", Subject: mustSelector(t, "*"),
		Egress: isolatingRules(policy.Rule{
			Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix("10.244.1.0/24")}}},
			Ports: []policy.Port{{Protocol: identity.TCP, Name: "my-http"}},
		}),
	}}
	c := NewCompiler()
	c.SetNetwork(in.Network)
	c.ReplaceNamespaces(in.Namespaces)
	c.ReplacePolicies(in.Policies)
	c.ReplacePods(in.Pods)
	c.ReplaceAttachments(in.Attachments)
	set := func() []string {
		r := c.Ruleset()
		for name := range r.Sets {
			if strings.HasSuffix(name, ruleset.SuffixNamedPort4) {
				return formatElements(r, name)
			}
		}
		return []string{"no set"}
	}
	want := []string{"10.244.1.10 . tcp . 8080", "10.244.1.11 . tcp . 9090"}
	if d := cmp.Diff(want, set()); d != "" {
		t.Errorf("(-want +got)\n%s", d)
	}
	in.Pods[2].Ports[0].Number = 7070
	c.PutPod(in.Pods[2])
	want[1] = "10.244.1.11 . tcp . 7070"
	if d := cmp.Diff(want, set()); d != "" {
		t.Errorf("after the port changed (-want +got)\n%s", d)
	}
	c.DeletePod(in.Pods[2].Key())
	if d := cmp.Diff(want[:1], set()); d != "" {
		t.Errorf("after the pod was deleted (-want +got)\n%s", d)
	}
}

// TestDeletingAllInputLeavesNoState checks that after all objects are deleted, the ruleset equals that of a new
// Compiler and all indexes are empty.
func TestDeletingAllInputLeavesNoState(t *testing.T) {
	empty := NewCompiler().Ruleset().String()
	for seed := range testscale.Seeds(t, 60) {
		in := firstNodeInput(random.Cluster(random.New(seed)))
		c := NewCompiler()
		for _, p := range []Input{in, {}} {
			c.SetNetwork(p.Network)
			c.ReplaceNamespaces(p.Namespaces)
			c.ReplacePods(p.Pods)
			c.Commit()
			c.ReplacePolicies(p.Policies)
			c.ReplaceAttachments(p.Attachments)
			c.Commit()
		}
		if d := cmp.Diff(empty, c.Ruleset().String()); d != "" {
			t.Fatalf("seed %d: (-new +emptied)\n%s", seed, d)
		}
		indexEntries := len(c.policies.enforced) + len(c.policies.byNamespace) + len(c.policies.subjects) +
			len(c.attachments.byInterface) + len(c.attachments.interfacesByIP) + len(c.chains.byName) + len(c.chains.byPolicy) +
			len(c.sets.namedPortChains) + len(c.identityMap.refs) + c.identityMap.podDenyGroupCount +
			len(c.peers.byName) + len(c.peers.byNamespace) + len(c.peers.clusterWide) + len(c.peers.setsByIdentity)
		if indexEntries > 0 {
			t.Fatalf("seed %d: got %d index entries, want none: %+v", seed, indexEntries, c)
		}
	}
}

// TestUnselectedPodAddsNoElements checks that a remote pod that no local rule selects is not in the ruleset, and that a
// selected pod with a known identity adds exactly one element.
func TestUnselectedPodAddsNoElements(t *testing.T) {
	in := coffeeCluster()
	in.Policies = []policy.Policy{{
		Namespace: "coffee", Name: "shop", Subject: mustSelector(t, "role=api"),
		Ingress: isolatingRules(policy.Rule{AllPorts: true, Peers: []policy.Peer{{OwnNamespace: true, Pods: mustSelector(t, "app=coffeeshop")}}}),
	}}
	c := NewCompiler()
	c.SetNetwork(in.Network)
	c.ReplaceNamespaces(in.Namespaces)
	c.ReplacePods(in.Pods)
	c.ReplacePolicies(in.Policies)
	c.ReplaceAttachments(in.Attachments)
	c.Commit()
	c.PutPod(identity.Pod{Namespace: "tea", Name: "far", UID: "9", Labels: map[string]string{"app": "tea"}, Addresses: mustAddrs("10.244.2.99")})
	if tx := c.Commit(); !tx.Empty() {
		t.Errorf("got a transaction for a pod that no rule selects, want none:\n%s", tx)
	}
	c.PutPod(identity.Pod{Namespace: "coffee", Name: "shop2", UID: "10", Labels: map[string]string{"app": "coffeeshop"}, Addresses: mustAddrs("10.244.2.98")})
	tx := c.Commit()
	if len(tx.AddElements) != 1 || len(tx.DeleteElements)+len(tx.SetRules)+len(tx.AddSets) != 0 {
		t.Errorf("got this transaction for a pod with a known identity, want one added element:\n%s", tx)
	}
}

// TestPoliciesStillApplyAfterIPMovesToAnotherInterface checks that an IP stays subject to its policies when a second
// attachment takes it over from the first.
func TestPoliciesStillApplyAfterIPMovesToAnotherInterface(t *testing.T) {
	in := coffeeCluster()
	in.Policies = []policy.Policy{{Namespace: "coffee", Name: "deny", Subject: mustSelector(t, "*"), Ingress: isolatingRules()}}
	second := in.Attachments[0]
	first := second
	first.Interface = "kith-0000000001"
	in.Attachments = []Attachment{first, second}
	want := Compile(in)
	for range 32 { // repeat, because attachments are processed in random map order
		c := CompilerOf(Input{Pods: in.Pods, Namespaces: in.Namespaces, Policies: in.Policies, Attachments: in.Attachments[1:], Network: in.Network})
		c.Commit()
		c.PutAttachment(first)
		if d := cmp.Diff(want.String(), c.Ruleset().String()); d != "" {
			t.Fatalf("(-compiled at once +event by event)\n%s", d)
		}
	}
}
