package diff

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
)

func sameNamespacePeer() policy.Peer {
	return policy.Peer{OwnNamespace: true, Pods: labels.Everything()}
}

// acceptOnly returns a ClusterNetworkPolicy for all pods that accepts one peer, and denies other pods.
func acceptOnly(tier policy.Tier, d policy.Direction, peer policy.Peer) policy.Policy {
	p := policy.Policy{Name: "isolate", Tier: tier, Namespaces: labels.Everything(), Subject: labels.Everything()}
	rules := &policy.Rules{
		{AllPorts: true, Peers: []policy.Peer{peer}},
		{Action: policy.Deny, AllPorts: true, Peers: []policy.Peer{{Namespaces: labels.Everything(), Pods: labels.Everything()}}},
	}
	if p.Ingress = rules; d == policy.Egress {
		p.Ingress, p.Egress = nil, rules
	}
	return p
}

func isolateNamespaces(tier policy.Tier, d policy.Direction) policy.Policy {
	return acceptOnly(tier, d, sameNamespacePeer())
}

func selectorTexts(r Result) (all []string) {
	for _, l := range r.Selectors {
		all = append(all, fmt.Sprintf("%s: %s, allowed %t, partial %t", l.Subject, l.Peers, l.New.Allowed, l.Partial))
	}
	return all
}

func TestSelectorLinesRelateThePeersNamespaceToTheSubjects(t *testing.T) {
	red := labels.Set{"team": "red"}.AsSelector()
	for _, tier := range []policy.Tier{policy.Admin, policy.Baseline} {
		for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
			isolation := isolateNamespaces(tier, d)
			redAlone, redTogether := isolation, acceptOnly(tier, d, policy.Peer{Namespaces: red, Pods: labels.Everything()})
			redAlone.Namespaces, redTogether.Namespaces = red, red
			onlyWeb := acceptOnly(tier, d, policy.Peer{OwnNamespace: true, Pods: labels.Set{"app": "web"}.AsSelector()})
			for _, tt := range []struct {
				before, after []policy.Policy
				want          string
			}{
				{nil, []policy.Policy{isolation}, "all pods in all namespaces: [all pods in other namespaces], allowed false, partial false"},
				{[]policy.Policy{onlyWeb}, []policy.Policy{isolation}, "all pods in all namespaces: [pods {app!=web} in the same namespace], allowed true, partial false"},
				{[]policy.Policy{redAlone}, []policy.Policy{redTogether}, "all pods in namespaces {team=red}: [all pods in other namespaces {team=red}], allowed true, partial false"},
			} {
				got := selectorTexts(Compare(policy.Cluster{Policies: tt.before}, policy.Cluster{Policies: tt.after}, ByCause))
				if diff := cmp.Diff([]string{tt.want}, got); diff != "" {
					t.Errorf("%s %s (-want +got):\n%s", tier, d, diff)
				}
			}
		}
	}
}

// TestSameNamespacePeerEqualsAPolicyForEachNamespace checks that Compare reports no connection that cannot occur, such
// as one inside a namespace whose two ends differ in the namespace's name.
func TestSameNamespacePeerEqualsAPolicyForEachNamespace(t *testing.T) {
	compared := 0
	for seed := range testscale.Seeds(t, 100) {
		c := random.Cluster(random.New(seed))
		if !slices.ContainsFunc(c.Policies, comparesNamespaces) {
			continue
		}
		compared++
		var before, after policy.Cluster
		for _, p := range c.Policies {
			if !comparesNamespaces(p) {
				before.Policies, after.Policies = append(before.Policies, p), append(after.Policies, p)
				continue
			}
			for _, ns := range c.Namespaces {
				named, limited := labels.Set{identity.NameLabel: ns.Name}.AsSelector(), p
				requirements, _ := named.Requirements()
				limited.Name, limited.Namespaces = p.Name+"-"+ns.Name, p.Namespaces.Add(requirements...)
				before.Policies = append(before.Policies, limited)
				limited.Ingress, limited.Egress = withPeerNamespaces(p.Ingress, named), withPeerNamespaces(p.Egress, named)
				after.Policies = append(after.Policies, limited)
			}
		}
		if r := Compare(before, after, ByCause); len(r.Selectors) > 0 || r.TooComplex {
			t.Fatalf("seed %d: got the changes %q (too complex: %t), want none\n%s", seed, selectorTexts(r), r.TooComplex, random.Describe(c))
		}
	}
	if compared < 10 {
		t.Errorf("got %d clusters with the peer, want at least 10", compared)
	}
}

// withPeerNamespaces returns a copy of the rules in which a selector replaces the subject's namespace.
func withPeerNamespaces(rules *policy.Rules, namespaces labels.Selector) *policy.Rules {
	if rules == nil {
		return nil
	}
	out := slices.Clone(*rules)
	for i := range out {
		out[i].Peers = slices.Clone(out[i].Peers)
		for j, peer := range out[i].Peers {
			if peer.OwnNamespace {
				out[i].Peers[j] = policy.Peer{Namespaces: namespaces, Pods: peer.Pods}
			}
		}
	}
	return &out
}

func TestRelabeledPodLosesAccessToUnknownPodsOfItsNamespace(t *testing.T) {
	onlyWeb := acceptOnly(policy.Baseline, policy.Ingress, policy.Peer{OwnNamespace: true, Pods: labels.Set{"app": "web"}.AsSelector()})
	withLabel := func(app string) policy.Cluster {
		pod := identity.Pod{Namespace: "shop", Name: "web", Labels: map[string]string{"app": app}, Addresses: []netip.Addr{netip.MustParseAddr("10.244.0.2")}}
		return policy.Cluster{Namespaces: []identity.Namespace{{Name: "shop"}}, Pods: []identity.Pod{pod}, Policies: []policy.Policy{onlyWeb}}
	}
	want := []string{"all pods in namespace shop: [shop/web], allowed false, partial false"}
	if diff := cmp.Diff(want, selectorTexts(Compare(withLabel("web"), withLabel("other"), ByCause))); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}
