package sim

import (
	"fmt"
	"net/netip"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
)

// isolatedNamespaces returns a cluster in which each namespace has a pod on each of two nodes. One Baseline policy
// allows only the pods of the same namespace in direction d.
func isolatedNamespaces(d policy.Direction, namespaces ...string) policy.Cluster {
	all := labels.Everything()
	rules := &policy.Rules{
		{Action: policy.Accept, AllPorts: true, Peers: []policy.Peer{{OwnNamespace: true, Pods: all}}},
		{Action: policy.Deny, AllPorts: true, Peers: []policy.Peer{{Namespaces: all, Pods: all}}},
	}
	isolate := policy.Policy{Name: "isolate", Tier: policy.Baseline, Namespaces: all, Subject: all, Ingress: rules}
	if d == policy.Egress {
		isolate.Ingress, isolate.Egress = nil, rules
	}
	c := policy.Cluster{Policies: []policy.Policy{isolate}}
	for _, name := range namespaces {
		c.Namespaces = append(c.Namespaces, identity.Namespace{Name: name})
	}
	for n := range 2 {
		node := policy.Node{Name: fmt.Sprint("node", n), PodCIDRs: []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.244.%d.0/24", n))}}
		c.Nodes = append(c.Nodes, node)
		for i, namespace := range namespaces {
			ip := netip.MustParseAddr(fmt.Sprintf("10.244.%d.%d", n, 10+i))
			c.Pods = append(c.Pods, identity.Pod{Namespace: namespace, Name: node.Name, UID: ip.String(), Node: node.Name, Addresses: []netip.Addr{ip}})
		}
	}
	return c
}

func checkVerdict(t *testing.T, c policy.Cluster, f policy.Flow, want bool) {
	t.Helper()
	if got, trace, err := compileCluster(c).SimulateFlow(f); err != nil || got != want {
		t.Errorf("%v: the rules deliver it: got %t (%s, %v), want %t", f, got, trace, err, want)
	}
	if got := policy.DecideWithPending(c, f).Allowed; got != want {
		t.Errorf("%v: the evaluator allows it: got %t, want %t", f, got, want)
	}
}

// TestOneBaselinePolicyIsolatesEachNamespace also checks that the policy does not open the namespace "closed", whose
// NetworkPolicy allows nothing.
func TestOneBaselinePolicyIsolatesEachNamespace(t *testing.T) {
	for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
		t.Run(d.String(), func(t *testing.T) {
			c := isolatedNamespaces(d, "shop", "blog", "closed")
			c.Policies = append(c.Policies, policy.Policy{Namespace: "closed", Name: "deny", Subject: labels.Everything(), Ingress: &policy.Rules{}, Egress: &policy.Rules{}})
			for _, from := range c.Pods {
				for _, to := range c.Pods {
					if from.UID != to.UID {
						f := policy.Flow{Source: from.Addresses[0], Destination: to.Addresses[0], Protocol: identity.TCP, Port: 80}
						checkVerdict(t, c, f, from.Namespace == to.Namespace && to.Namespace != "closed")
					}
				}
			}
		})
	}
}

// TestSameNamespacePeerMatchesDNSCacheOnlyForTheDNSNamespace relies on the cache standing in for the DNS pods.
func TestSameNamespacePeerMatchesDNSCacheOnlyForTheDNSNamespace(t *testing.T) {
	c := isolatedNamespaces(policy.Egress, "shop", policy.DNSNamespace)
	for _, from := range c.Pods {
		query := policy.Flow{Source: from.Addresses[0], Destination: netip.MustParseAddr(random.NodeLocal), Protocol: identity.UDP, Port: policy.DNSPort, Untracked: true}
		checkVerdict(t, c, query, from.Namespace == policy.DNSNamespace)
	}
}

// TestPendingLabelsRevokeWhatASameNamespacePeerAllowed has no other reason for a first pass, unlike most random
// clusters.
func TestPendingLabelsRevokeWhatASameNamespacePeerAllowed(t *testing.T) {
	c := isolatedNamespaces(policy.Ingress, "shop")
	client, server, trusted := &c.Pods[0], &c.Pods[1], labels.Set{"trusted": "true"}
	(*c.Policies[0].Ingress)[0].Peers[0].Pods, client.Labels = trusted.AsSelector(), trusted
	f := policy.Flow{Source: client.Addresses[0], Destination: server.Addresses[0], Protocol: identity.TCP, Port: 80}
	checkVerdict(t, c, f, true)
	client.PendingLabels = new(identity.MakeLabels(nil))
	checkVerdict(t, c, f, false)
}
