package impact

import (
	"net/netip"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

func TestOwnNodeReportListsOnlyWhatThePoliciesDeny(t *testing.T) {
	isolatedAt := time.Date(2026, 3, 4, 0, 0, 0, 0, time.UTC)
	resolver := policy.Rule{Peers: []policy.Peer{{Block: &policy.Block{CIDR: netip.MustParsePrefix("172.18.0.1/32")}}}, AllPorts: true}
	denyAll := policy.Rules{{Action: policy.Deny, AllPeers: true, AllPorts: true}}
	c := policy.Cluster{
		Namespaces: []identity.Namespace{{Name: "shop"}},
		Nodes:      []policy.Node{{Name: "a", Addresses: kithtest.Addrs("172.18.0.2"), PodCIDRs: kithtest.Prefixes("10.244.1.0/24")}},
		Policies: []policy.Policy{
			{Namespace: "shop", Name: "deny", Subject: labels.Everything(), Egress: &policy.Rules{resolver}, Created: isolatedAt},
			{Tier: policy.Baseline, Name: "floor", Namespaces: labels.Everything(), Subject: labels.Everything(), Egress: &denyAll},
		},
	}
	connection := func(to string, change func(*flow.Record)) flow.Record {
		server := netip.MustParseAddrPort(to)
		r := flow.Record{
			Time: isolatedAt.Add(time.Hour), End: flow.Egress, Verdict: flow.Allowed, Protocol: "TCP",
			Source:      flow.Party{Address: netip.MustParseAddr("10.244.1.2"), Who: &flow.Who{Namespace: "shop", Pod: "web"}},
			Destination: flow.Party{Address: server.Addr(), Port: server.Port()},
		}
		change(&r)
		return r
	}
	unchanged := func(*flow.Record) {}
	dialing := func(address string) func(*flow.Record) {
		return func(r *flow.Record) { r.Service = netip.MustParseAddrPort(address) }
	}
	for name, tt := range map[string]struct {
		record          flow.Record
		denied, unknown int
	}{
		"kubelet":                  {connection("172.18.0.2:10250", func(r *flow.Record) { r.Destination.Who = &flow.Who{Node: "a"} }), 1, 0},
		"floating IP":              {connection("172.18.0.99:6443", unchanged), 1, 0},
		"before the isolation":     {connection("203.0.113.7:443", func(r *flow.Record) { r.Time = isolatedAt.Add(-time.Hour) }), 0, 0},
		"already denied":           {connection("203.0.113.7:443", func(r *flow.Record) { r.Verdict = flow.Denied }), 0, 0},
		"allowed resolver":         {connection("127.0.0.11:41234", dialing("172.18.0.1:53")), 0, 0},
		"other resolver":           {connection("127.0.0.11:41234", dialing("172.18.0.9:53")), 1, 0},
		"resolver in a history":    {connection("127.0.0.11:41234", func(r *flow.Record) { r.Destination.Summary = &flow.PartySummary{} }), 0, 1},
		"names without a DNS rule": {connection("172.18.0.1:443", func(r *flow.Record) { r.Destination.Domain = "example.com" }), 0, 1},
	} {
		r := withoutEgressIsolation(c).ownNodeReport(cluster.Traffic{Records: []flow.Record{tt.record}})
		if len(r.Denied) != tt.denied || len(r.Unknown) != tt.unknown || len(r.Allowed) > 0 || r.Seen != 1 {
			t.Errorf("%s: got denied %v, unknown %v and allowed %v of %d, want %d denied and %d unknown of 1", name, r.Denied, r.Unknown, r.Allowed, r.Seen, tt.denied, tt.unknown)
		}
	}
}
