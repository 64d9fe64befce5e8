package diffcmd

import (
	"net/netip"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// TestDryRunEvaluatesTrafficOfFlannelNode checks flows from a pod CIDR's network address, which no pod can have had.
func TestDryRunEvaluatesTrafficOfFlannelNode(t *testing.T) {
	closed := policy.Policy{Namespace: "data", Name: "closed", Subject: labels.Everything(), Ingress: &policy.Rules{}}
	office := policy.Policy{Namespace: "data", Name: "office", Subject: labels.Everything(), Ingress: &policy.Rules{
		{AllPorts: true, Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix("192.0.2.0/24")}}}},
	}}
	for name, c := range map[string]struct {
		client, server          string
		before                  []policy.Policy
		verdict                 flow.Verdict
		wantDenied, wantUnknown int
	}{
		"an unchanged denial":      {"10.244.1.0", "10.244.2.7", []policy.Policy{closed}, flow.Denied, 0, 0},
		"an unchanged IPv6 denial": {"fd00:1::", "fd00:2::7", []policy.Policy{closed}, flow.Denied, 0, 0},
		"a new denial":             {"10.244.1.0", "10.244.2.7", nil, flow.Allowed, 1, 0},
		"an unknown pod":           {"10.244.1.99", "10.244.2.7", nil, flow.Allowed, 0, 1},
	} {
		before := policy.Cluster{
			Namespaces: []identity.Namespace{{Name: "data"}},
			Pods:       []identity.Pod{{Namespace: "data", Name: "db-0", Addresses: kithtest.Addrs(c.server)}},
			Nodes: []policy.Node{
				{Name: "one", PodCIDRs: kithtest.Prefixes("10.244.1.0/24", "fd00:1::/64")},
				{Name: "two", PodCIDRs: kithtest.Prefixes("10.244.2.0/24", "fd00:2::/64")},
			},
			Policies: c.before,
		}
		after := before
		after.Policies = []policy.Policy{closed, office}
		record := flow.Record{
			Time: time.Now(), Node: "two", Direction: flow.Ingress, Verdict: c.verdict, Protocol: "TCP",
			Source:      flow.Endpoint{Address: netip.MustParseAddr(c.client)},
			Destination: flow.Endpoint{Address: netip.MustParseAddr(c.server), Port: 5432, Owner: &flow.Owner{Namespace: "data", Pod: "db-0"}},
		}
		r := evaluation{before: before, after: after, traffic: cluster.Traffic{Records: []flow.Record{record}}}.report()
		if len(r.DeniedConnections) != c.wantDenied || len(r.UnknownConnections) != c.wantUnknown || len(r.AllowedConnections) != 0 {
			t.Errorf("%s: got %d denied, %d unknown and %d allowed, want %d, %d and 0", name, len(r.DeniedConnections), len(r.UnknownConnections), len(r.AllowedConnections), c.wantDenied, c.wantUnknown)
		}
	}
}
