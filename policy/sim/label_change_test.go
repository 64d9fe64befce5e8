package sim

import (
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/random"
)

// labelChange is a cluster before and after a label change. mustWait reports whether a node would defer the change
// until its policies have synced. If the change creates a pod, newPodIPs holds its IPs: the new pod's own policies are
// ignored, because they are always applied before it starts.
type labelChange struct {
	before, after policy.Cluster
	newPodIPs     []netip.Addr
	mustWait      func(*compile.Compiler) bool
}

func randomLabelChange(r *rand.Rand) labelChange {
	c := labelChange{before: random.Cluster(r)}
	other := random.Cluster(r)
	c.after = c.before
	c.after.Namespaces, c.after.Pods = slices.Clone(c.before.Namespaces), slices.Clone(c.before.Pods)
	if r.IntN(3) == 0 {
		n := &c.after.Namespaces[r.IntN(len(c.after.Namespaces))]
		n.Labels = other.Namespaces[0].Labels
		c.mustWait = func(c *compile.Compiler) bool { _, at := c.NamespaceSyncScope(*n); return at }
		return c
	}
	i := r.IntN(len(c.after.Pods))
	p := &c.after.Pods[i]
	p.Labels, p.Ports = other.Pods[0].Labels, other.Pods[0].Ports
	if r.IntN(2) == 0 {
		c.before.Pods = slices.Delete(slices.Clone(c.before.Pods), i, i+1)
		c.newPodIPs = p.Addresses
	}
	c.mustWait = func(c *compile.Compiler) bool { _, at := c.PodSyncScope(*p); return at }
	return c
}

// widensAccess reports whether the change allows a flow that was denied before.
func (c labelChange) widensAccess(f policy.Flow) bool {
	before, after := policy.Decide(c.before, f), policy.Decide(c.after, f)
	egress := after.Egress.Allowed && !before.Egress.Allowed && !slices.Contains(c.newPodIPs, f.Source)
	ingress := after.Ingress.Allowed && !before.Ingress.Allowed && !slices.Contains(c.newPodIPs, f.Destination)
	return egress || ingress
}

// TestUndeferredLabelChangesNeverWidenAccess checks that a label change that no node would defer allows no flow that
// was denied before.
func TestUndeferredLabelChangesNeverWidenAccess(t *testing.T) {
	undeferred := 0
	for s := range testscale.Seeds(t, 1500) {
		r := random.New(s)
		c := randomLabelChange(r)
		if slices.ContainsFunc(c.before.Nodes, func(n policy.Node) bool {
			return c.mustWait(compiletest.CompilerOf(compiletest.NodeInput(c.before, n.Name)))
		}) {
			continue
		}
		undeferred++
		for range 60 {
			if f := random.Flow(r, c.after); c.widensAccess(f) {
				t.Fatalf("seed %d: %s → %s, protocol %s, port %d is allowed by a label change that is not deferred\nbefore: %s\nafter: %s",
					s, f.Source, f.Destination, f.Protocol, f.Port, random.Describe(c.before), random.Describe(c.after))
			}
		}
	}
	if undeferred < 300 {
		t.Errorf("only %d changes were not deferred, too few for a meaningful test", undeferred)
	}
}

// TestLabelChangeWaitsOnlyForNamespacesOfLocalPods checks that a node defers a label change only until the policies of
// namespaces with local pods have synced, and never waits for other namespaces.
func TestLabelChangeWaitsOnlyForNamespacesOfLocalPods(t *testing.T) {
	for s := range testscale.Seeds(t, 400) {
		r := random.New(s)
		c := random.Cluster(r)
		p := c.Pods[r.IntN(len(c.Pods))]
		p.Labels = random.Cluster(r).Pods[0].Labels
		for _, n := range c.Nodes {
			in := compiletest.NodeInput(c, n.Name)
			scope, _ := compiletest.CompilerOf(in).PodSyncScope(p)
			local := map[string]bool{}
			for _, a := range in.Attachments {
				local[a.Pod.Namespace] = true
			}
			for _, namespace := range scope.Namespaces {
				if !local[namespace] {
					t.Errorf("seed %d, node %s: the change waits for namespace %s, want only those of local pods: %v", s, n.Name, namespace, slices.Collect(maps.Keys(local)))
				}
			}
		}
	}
}

// TestLabelChangeThatEscapesDenyRuleIsDeferred checks that a label change is deferred if it only removes a pod from a
// Deny rule's peers.
func TestLabelChangeThatEscapesDenyRuleIsDeferred(t *testing.T) {
	denied := policy.Peer{Namespaces: labels.Everything(), Pods: labels.SelectorFromSet(labels.Set{"z": "1"})}
	node := policy.Node{Name: "n1", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.1.0/24")}}
	c := policy.Cluster{
		Nodes: []policy.Node{node}, Namespaces: []identity.Namespace{{Name: "a"}},
		Pods: []identity.Pod{
			{Namespace: "a", Name: "subject", UID: "1", Addresses: []netip.Addr{netip.MustParseAddr("10.244.1.7")}},
			{Namespace: "a", Name: "peer", UID: "2", Labels: map[string]string{"z": "1"}},
		},
		Policies: []policy.Policy{{
			Tier: policy.Admin, Name: "p", Namespaces: labels.Everything(), Subject: labels.Everything(),
			Ingress: &policy.Rules{{Action: policy.Deny, Peers: []policy.Peer{denied}, AllPorts: true}},
		}},
	}
	compiler := compiletest.CompilerOf(compiletest.NodeInput(c, node.Name))
	if _, at := compiler.PodSyncScope(identity.Pod{Namespace: "a", Name: "peer", UID: "2"}); !at {
		t.Error("PodStake: got false, want true")
	}
}

// TestUpdateWithUnchangedLabelsIsNeverDeferred checks that updates with unchanged labels, such as the frequent status
// updates, are not deferred.
func TestUpdateWithUnchangedLabelsIsNeverDeferred(t *testing.T) {
	for s := range testscale.Seeds(t, 50) {
		c := random.Cluster(random.New(s))
		compiler := compiletest.CompilerOf(compiletest.NodeInput(c, c.Nodes[0].Name))
		for _, p := range c.Pods {
			p.Addresses = nil
			if _, at := compiler.PodSyncScope(p); at && compiler.SameLabels(p) {
				t.Fatalf("seed %d: unchanged pod %s must wait", s, p.Key())
			}
		}
		for _, n := range c.Namespaces {
			if _, at := compiler.NamespaceSyncScope(identity.Namespace{Name: n.Name, Labels: n.Labels}); at {
				t.Fatalf("seed %d: unchanged namespace %s must wait", s, n.Name)
			}
		}
	}
}

func TestNamespaceLabelIsDeferredOnlyIfSelectorResultChanges(t *testing.T) {
	selector := func(key string) labels.Selector { return labels.SelectorFromSet(labels.Set{key: "1"}) }
	from := func(action policy.Action, key string) *policy.Rules {
		return &policy.Rules{{Action: action, Peers: []policy.Peer{{Namespaces: selector(key), Pods: labels.Everything()}}, AllPorts: true}}
	}
	node := policy.Node{Name: "n1", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.1.0/24")}}
	for _, tt := range []struct {
		name, namespace, before, after string
		deferred                       bool
		policiesOf                     []string
	}{
		{"unused label", "remote", "revision", "release", false, nil},
		{"unused label with local pods", "shop", "revision", "release", false, nil},
		{"joins an Accept rule", "remote", "revision", "allowed", true, []string{"shop"}},
		{"joins an Accept rule while its first pod is deferred", "empty", "revision", "allowed", true, []string{"shop"}},
		{"unused label without pods", "empty", "revision", "release", false, nil},
		{"leaves an Accept rule", "remote", "allowed", "revision", false, nil},
		{"joins a Deny rule", "remote", "revision", "denied", false, nil},
		{"leaves a Deny rule", "remote", "denied", "revision", true, []string{"data", "shop"}},
		{"leaves a subject", "data", "locked", "revision", true, []string{"data"}},
		{"leaves a subject without local pods", "remote", "locked", "revision", false, nil},
	} {
		c := policy.Cluster{
			Nodes: []policy.Node{node},
			Pods: []identity.Pod{
				{Namespace: "shop", Name: "web", UID: "1", Addresses: []netip.Addr{netip.MustParseAddr("10.244.1.7")}},
				{Namespace: "data", Name: "db", UID: "2", Addresses: []netip.Addr{netip.MustParseAddr("10.244.1.8")}},
				{Namespace: "remote", Name: "peer", UID: "3"},
			},
			Policies: []policy.Policy{
				{Namespace: "shop", Name: "allow", Subject: labels.Everything(), Ingress: from(policy.Accept, "allowed")},
				{Namespace: "data", Name: "closed", Subject: labels.Everything(), Ingress: &policy.Rules{}},
				{Tier: policy.Admin, Name: "deny", Namespaces: labels.Everything(), Subject: labels.Everything(), Ingress: from(policy.Deny, "denied")},
				{Tier: policy.Admin, Name: "lock", Namespaces: selector("locked"), Subject: labels.Everything(), Egress: &policy.Rules{{Action: policy.Deny, AllPeers: true, AllPorts: true}}},
			},
		}
		for _, name := range []string{"shop", "data", "remote", "empty"} {
			n := identity.Namespace{Name: name}
			if name == tt.namespace {
				n.Labels = map[string]string{tt.before: "1"}
			}
			c.Namespaces = append(c.Namespaces, n)
		}
		scope, deferred := compiletest.CompilerOf(compiletest.NodeInput(c, node.Name)).NamespaceSyncScope(identity.Namespace{Name: tt.namespace, Labels: map[string]string{tt.after: "1"}})
		if deferred != tt.deferred || !slices.Equal(scope.Namespaces, tt.policiesOf) {
			t.Errorf("%s: got deferred %t until the policies of %q arrive, want %t and %q", tt.name, deferred, scope.Namespaces, tt.deferred, tt.policiesOf)
		}
	}
}
