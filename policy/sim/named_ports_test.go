package sim

import (
	"net/netip"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/compiletest"
)

// clusterDenyingNamedPort returns a cluster whose policy denies egress to the named port "web" of pods with the label
// z=1.
func clusterDenyingNamedPort() policy.Cluster {
	peer := policy.Peer{Namespaces: labels.Everything(), Pods: labels.SelectorFromSet(labels.Set{"z": "1"})}
	return policy.Cluster{
		Namespaces: []identity.Namespace{{Name: "a"}},
		Nodes: []policy.Node{
			{Name: "one", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.1.0/24")}},
			{Name: "two", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.2.0/24")}},
		},
		Pods: []identity.Pod{
			{Namespace: "a", Name: "subject", UID: "1", Node: "one", Addresses: []netip.Addr{netip.MustParseAddr("10.244.1.5")}},
			{
				Namespace: "a", Name: "peer", UID: "2", Node: "two", Addresses: []netip.Addr{netip.MustParseAddr("10.244.2.5")},
				Labels: map[string]string{"z": "1"}, Ports: []identity.NamedPort{{Name: "web", Protocol: identity.TCP, Number: 80}},
			},
		},
		Policies: []policy.Policy{{
			Name: "p", Tier: policy.Admin, Namespaces: labels.Everything(), Subject: labels.Everything(),
			Egress: &policy.Rules{{Action: policy.Deny, Peers: []policy.Peer{peer}, Ports: []policy.Port{{Protocol: identity.TCP, Name: "web"}}}},
		}},
	}
}

// TestNamedPortDenyCoversAllPortsOfUnknownPod checks that a Deny of a named port matches every port of a pod that is
// not known yet, since any port could have that name.
func TestNamedPortDenyCoversAllPortsOfUnknownPod(t *testing.T) {
	c := clusterDenyingNamedPort()
	for to, want := range map[string]bool{"10.244.2.5": true, "10.244.2.77": false} {
		f := policy.Flow{Source: c.Pods[0].Addresses[0], Destination: netip.MustParseAddr(to), Protocol: identity.TCP, Port: 8080}
		got, trace, err := compileCluster(c).SimulateFlow(f)
		if err != nil || got != want || policy.Decide(c, f).Allowed != want {
			t.Errorf("to port 8080 of %s: %t by %s (%v), want %t", to, got, trace, err, want)
		}
	}
}

// TestChangeOfDeniedNamedPortIsDeferred checks that moving a denied port name to another number must wait for policies
// to sync, because it widens access: the old port number is no longer denied.
func TestChangeOfDeniedNamedPortIsDeferred(t *testing.T) {
	c := clusterDenyingNamedPort()
	peer := c.Pods[1]
	peer.Ports = []identity.NamedPort{{Name: "web", Protocol: identity.TCP, Number: 81}}
	if _, at := compiletest.CompilerOf(compiletest.NodeInput(c, "one")).PodSyncScope(peer); !at {
		t.Error("PodStake: got false, want true")
	}
}
