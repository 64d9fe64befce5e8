package compile

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
	"github.com/kithnet/kith/policy/ruleset"
)

// inputEvent is one call that changes the input of a Compiler.
type inputEvent func(*Compiler)

// firstNodeAttachments returns an attachment for every pod that has an IP in the first node's pod CIDRs.
func firstNodeAttachments(c policy.Cluster) []Attachment {
	var out []Attachment
	for i, p := range c.Pods {
		a := Attachment{Pod: p.Key(), UID: p.UID, Interface: fmt.Sprintf("kith-%010x", i), MAC: ruleset.MAC{2, 5: byte(i)}}
		for _, addr := range p.Addresses {
			if c.Nodes[0].PodCIDRs[0].Contains(addr) || c.Nodes[0].PodCIDRs[1].Contains(addr) {
				a.Addresses = append(a.Addresses, addr)
			}
		}
		if len(a.Addresses) > 0 {
			out = append(out, a)
		}
	}
	return out
}

func firstNodeInput(c policy.Cluster) Input {
	return Input{
		Pods: c.Pods, Namespaces: c.Namespaces, Policies: c.Policies, Attachments: firstNodeAttachments(c),
		Network: Network{Node: c.Nodes[0].Name, Nodes: c.Nodes, APIServer: c.APIServer},
	}
}

// shuffledEvents returns calls that load the given Input into a Compiler in random order. Each object is first put with
// wrong contents or deleted, and later put in its final version.
func shuffledEvents(in Input, r *rand.Rand) []inputEvent {
	var es []inputEvent
	add := func(before, after inputEvent) {
		at := r.IntN(len(es) + 1)
		es = append(es[:at:at], append([]inputEvent{before}, es[at:]...)...)
		at += 1 + r.IntN(len(es)-at)
		es = append(es[:at:at], append([]inputEvent{after}, es[at:]...)...)
	}
	for _, p := range in.Pods {
		old := p
		old.Labels, old.Addresses = map[string]string{"app": "b"}, in.Pods[r.IntN(len(in.Pods))].Addresses
		if r.IntN(4) == 0 {
			old.PendingLabels = new(identity.MakeLabels(p.Labels))
		}
		wrong := inputEvent(func(c *Compiler) { c.PutPod(old) })
		if r.IntN(3) == 0 {
			wrong = func(c *Compiler) { c.DeletePod(p.Key()) }
		}
		add(wrong, func(c *Compiler) { c.PutPod(p) })
	}
	for _, n := range in.Namespaces {
		wrong := inputEvent(func(c *Compiler) {
			c.PutNamespace(identity.Namespace{Name: n.Name, Labels: map[string]string{"team": "b"}})
		})
		if r.IntN(3) == 0 {
			wrong = func(c *Compiler) { c.DeleteNamespace(n.Name) }
		}
		add(wrong, func(c *Compiler) { c.PutNamespace(n) })
	}
	for _, p := range in.Policies {
		old := in.Policies[r.IntN(len(in.Policies))]
		old.Namespace, old.Name = p.Namespace, p.Name
		add(func(c *Compiler) { c.PutPolicy(old) }, func(c *Compiler) { c.PutPolicy(p) })
	}
	for _, a := range in.Attachments {
		old := a
		old.Addresses = in.Attachments[r.IntN(len(in.Attachments))].Addresses
		add(func(c *Compiler) { c.PutAttachment(old) }, func(c *Compiler) { c.PutAttachment(a) })
	}
	deletedPod := identity.Pod{Namespace: "ns0", Name: "gone", UID: "x", Labels: map[string]string{"app": "c"}, Addresses: in.Pods[0].Addresses}
	add(func(c *Compiler) { c.PutPod(deletedPod) }, func(c *Compiler) { c.DeletePod(deletedPod.Key()) })
	stray := policy.Policy{Namespace: "ns0", Name: "stray", Subject: in.Policies[0].Subject, Ingress: &policy.Rules{{AllPeers: true, AllPorts: true}}}
	add(func(c *Compiler) { c.PutPolicy(stray) }, func(c *Compiler) { c.DeletePolicy(stray.Key()) })
	lost := Attachment{Pod: deletedPod.Key(), Interface: "kith-lost", Addresses: []netip.Addr{netip.MustParseAddr("10.244.1.99")}}
	add(func(c *Compiler) { c.PutAttachment(lost) }, func(c *Compiler) { c.DeleteAttachment(lost.Interface) })
	add(func(c *Compiler) { c.SetNetwork(Network{Node: "node2"}) }, func(c *Compiler) { c.SetNetwork(in.Network) })
	return es
}

// TestIncrementalResultIsIndependentOfEventOrder feeds a cluster to a Compiler in random order, with duplicate and
// superseded events. The final ruleset, and the result of applying all committed transactions in turn, must both equal
// the result of Compile.
func TestIncrementalResultIsIndependentOfEventOrder(t *testing.T) {
	for seed := range testscale.Seeds(t, 80) {
		r := random.New(seed)
		cluster := random.Cluster(r)
		in := firstNodeInput(cluster)
		if len(in.Policies) == 0 || len(in.Attachments) == 0 {
			continue
		}
		if seed%2 == 0 {
			donor := random.Cluster(r)
			in.Pods[0].PendingLabels = new(identity.MakeLabels(donor.Pods[0].Labels))
			in.Namespaces[0].PendingLabels = new(donor.Namespaces[0].LabelSet())
		}
		want := Compile(in)
		c := NewCompiler()
		kernel := ruleset.Ruleset{Sets: map[string]*ruleset.Set{}, Chains: map[string]*ruleset.Chain{}}
		for _, e := range shuffledEvents(in, r) {
			e(c)
			if r.IntN(3) == 0 {
				e(c)
			}
			if r.IntN(3) > 0 {
				applyTransaction(t, kernel, c.Commit())
			}
		}
		applyTransaction(t, kernel, c.Commit())
		if d := cmp.Diff(strings.Split(want.String(), "\n"), strings.Split(c.Ruleset().String(), "\n")); d != "" {
			t.Fatalf("seed %d: event by event differs from Compile (-compile +events):\n%s", seed, d)
		}
		if d := cmp.Diff(strings.Split(want.String(), "\n"), strings.Split(kernel.String(), "\n")); d != "" {
			t.Fatalf("seed %d: the sum of the transactions differs from Compile (-compile +sum):\n%s", seed, d)
		}
		elements := 0
		for _, s := range want.Sets {
			elements += len(s.Elements)
		}
		if got := c.Counts().Elements; got != elements || elements == 0 {
			t.Fatalf("seed %d: got an element count of %d, want %d", seed, got, elements)
		}
		if tx := c.Commit(); !tx.Empty() {
			t.Fatalf("seed %d: got a transaction without any change:\n%s", seed, tx)
		}
		if tx := ruleset.Diff(kernel, want); !tx.Empty() {
			t.Fatalf("seed %d: got a difference between equal rulesets:\n%s", seed, tx)
		}
	}
}

func TestDiffTurnsOneRulesetIntoAnother(t *testing.T) {
	for seed := range testscale.Seeds(t, 60) {
		r := random.New(seed)
		a, b := Compile(firstNodeInput(random.Cluster(r))), Compile(firstNodeInput(random.Cluster(r)))
		applyTransaction(t, a, ruleset.Diff(a, b))
		if d := cmp.Diff(b.String(), a.String()); d != "" {
			t.Fatalf("seed %d: (-want +got)\n%s", seed, d)
		}
	}
}

func TestDiffReplacesTableWhenSetTypeChanges(t *testing.T) {
	want := Compile(coffeeCluster())
	have := Compile(coffeeCluster())
	have.Sets[ruleset.SetLocalPodCIDRs4].Interval = false
	tx := ruleset.Diff(have, want)
	if !tx.Replace {
		t.Error("Replace is not set, although a set changes its type")
	}
	if len(tx.AddSets) != len(want.Sets) || len(tx.AddChains) != len(want.Chains) {
		t.Errorf("the replacement has %d sets and %d chains, want %d and %d", len(tx.AddSets), len(tx.AddChains), len(want.Sets), len(want.Chains))
	}
}

// applyTransaction applies tx to r as the kernel would, and fails the test where the kernel would reject it.
func applyTransaction(t *testing.T, r ruleset.Ruleset, tx ruleset.Transaction) {
	t.Helper()
	for _, s := range tx.AddSets {
		if r.Sets[s.Name] != nil {
			t.Fatalf("add set %s: exists", s.Name)
		}
		r.Sets[s.Name] = &ruleset.Set{SetSpec: s, Elements: map[ruleset.Key]ruleset.Value{}}
	}
	for _, c := range tx.AddChains {
		if r.Chains[c.Name] != nil {
			t.Fatalf("add chain %s: exists", c.Name)
		}
		r.Chains[c.Name] = &ruleset.Chain{ChainSpec: c}
	}
	for _, e := range tx.DeleteElements {
		if v, ok := r.Sets[e.Set].Elements[e.Key]; !ok || v != e.Value {
			t.Fatalf("delete element of %s: %v is %v", e.Set, e, v)
		}
		delete(r.Sets[e.Set].Elements, e.Key)
	}
	for _, e := range tx.AddElements {
		if _, ok := r.Sets[e.Set].Elements[e.Key]; ok {
			t.Fatalf("add element to %s: %v exists", e.Set, e)
		}
		if e.Value.Verdict.Kind == ruleset.Jump && r.Chains[e.Value.Verdict.Chain] == nil {
			t.Fatalf("add element to %s: no chain %s", e.Set, e.Value.Verdict.Chain)
		}
		r.Sets[e.Set].Elements[e.Key] = e.Value
	}
	for _, c := range tx.SetRules {
		r.Chains[c.Name].Rules = c.Rules
	}
	for _, name := range tx.DeleteChains {
		delete(r.Chains, name)
	}
	for _, name := range tx.DeleteSets {
		delete(r.Sets, name)
	}
	checkConsistency(t, r)
}

// checkConsistency fails the test if a rule or element refers to a missing object, or if the intervals of a set
// overlap.
func checkConsistency(t *testing.T, r ruleset.Ruleset) {
	t.Helper()
	for _, c := range r.Chains {
		for _, rule := range c.Rules {
			for _, e := range rule.Exprs {
				if l, ok := e.(ruleset.Lookup); ok && r.Sets[l.Set] == nil {
					t.Fatalf("chain %s refers to the missing set %s", c.Name, l.Set)
				}
			}
		}
	}
	for _, s := range r.Sets {
		for k, v := range s.Elements {
			if v.Verdict.Kind == ruleset.Jump && r.Chains[v.Verdict.Chain] == nil {
				t.Fatalf("set %s refers to the missing chain %s", s.Name, v.Verdict.Chain)
			}
			for o := range s.Elements {
				if s.Interval && o != k && keysOverlap(s.SetSpec, k, o) {
					t.Fatalf("set %s: %s and %s overlap", s.Name, s.KeyText(k), s.KeyText(o))
				}
			}
		}
	}
}

func keysOverlap(s ruleset.SetSpec, a, b ruleset.Key) bool {
	al, ah, bl, bh := s.Split(a.Low), s.Split(a.High), s.Split(b.Low), s.Split(b.High)
	for i := range al {
		if ah[i] < bl[i] || bh[i] < al[i] {
			return false
		}
	}
	return true
}

// countingSelector is a label selector that counts the calls to Matches.
type countingSelector struct {
	labels.Selector
	calls *int
}

func (c countingSelector) Matches(l labels.Labels) bool { *c.calls++; return c.Selector.Matches(l) }

// TestPolicyChangeEvaluatesFewSelectors checks that changing one policy does not evaluate every policy of its namespace
// for every pod.
func TestPolicyChangeEvaluatesFewSelectors(t *testing.T) {
	const policies = 300
	in, times := coffeeCluster(), 0
	for i := range policies {
		subject := countingSelector{mustSelector(t, fmt.Sprintf("app=app%d", i)), &times}
		in.Policies = append(in.Policies, policy.Policy{Namespace: "coffee", Name: fmt.Sprint(i), Subject: subject, Ingress: isolatingRules()})
	}
	for i := range 50 {
		pod := identity.Pod{Namespace: "coffee", Name: fmt.Sprint(i), UID: fmt.Sprint(i), Labels: map[string]string{"app": fmt.Sprintf("app%d", i%3)}, Addresses: []netip.Addr{netip.AddrFrom4([4]byte{10, 244, 1, byte(100 + i)})}}
		in.Pods = append(in.Pods, pod)
		in.Attachments = append(in.Attachments, Attachment{Pod: pod.Key(), UID: pod.UID, Interface: fmt.Sprintf("kith-%d", i), Addresses: pod.Addresses})
	}
	c := CompilerOf(in)
	c.Commit()
	times = 0
	in.Policies[200].Egress = isolatingRules()
	c.PutPolicy(in.Policies[200])
	c.Commit()
	if times > 100 {
		t.Errorf("got %d selector evaluations for a policy that selects no pod, want at most 100", times)
	}
}

// TestNodeSelectorIsEvaluatedOncePerNode checks that a rule's node selector is evaluated once per node, even if the
// rule's policy is compiled into many chains.
func TestNodeSelectorIsEvaluatedOncePerNode(t *testing.T) {
	in, times := coffeeCluster(), 0
	everyone := policy.Policy{
		Tier: policy.Admin, Name: "everyone", Namespaces: mustSelector(t, "*"), Subject: mustSelector(t, "*"),
		Egress: isolatingRules(policy.Rule{Peers: []policy.Peer{{Nodes: countingSelector{mustSelector(t, "*"), &times}}}, Ports: nonAdjacentPorts(100)}),
	}
	in.Policies = []policy.Policy{everyone}
	for i := range 50 {
		pod := identity.Pod{Namespace: "coffee", Name: fmt.Sprint(i), UID: fmt.Sprint(i), Labels: map[string]string{"pod": fmt.Sprint(i)}, Addresses: []netip.Addr{netip.AddrFrom4([4]byte{10, 244, 1, byte(100 + i)})}}
		in.Pods = append(in.Pods, pod)
		in.Attachments = append(in.Attachments, Attachment{Pod: pod.Key(), UID: pod.UID, Interface: fmt.Sprintf("kith-%d", i), Addresses: pod.Addresses})
		in.Policies = append(in.Policies, policy.Policy{
			Tier: policy.Admin, Name: fmt.Sprint(i), Namespaces: mustSelector(t, "*"), Subject: mustSelector(t, fmt.Sprintf("pod=%d", i)), Egress: isolatingRules(),
		})
	}
	c := CompilerOf(in)
	c.Commit()
	if n := len(in.Network.Nodes); times != n {
		t.Errorf("the selector for %d nodes was evaluated %d times, want once per node", n, times)
	}
	if got := c.Counts().Chains; got < 50 {
		t.Errorf("got %d chains, want at least 50", got)
	}
}
