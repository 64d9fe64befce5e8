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

func TestOwnNodeReportListsOnlyWhatThePoliciesDeny(t *testing.T) {
	isolatedAt := time.Date(2026, 3, 4, 0, 0, 0, 0, time.UTC)
	resolver := policy.Rule{Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix("172.18.0.1/32")}}}, AllPorts: true}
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
			Time: isolatedAt.Add(time.Hour), Direction: flow.Egress, Verdict: flow.Allowed, Protocol: "TCP",
			Source:      flow.Endpoint{Address: netip.MustParseAddr("10.244.1.2"), Owner: &flow.Owner{Namespace: "shop", Pod: "web"}},
			Destination: flow.Endpoint{Address: server.Addr(), Port: server.Port()},
		}
		change(&r)
		return r
	}
	unchanged := func(*flow.Record) {}
	for name, tt := range map[string]struct {
		record          flow.Record
		denied, unknown int
	}{
		"kubelet":                  {connection("172.18.0.2:10250", func(r *flow.Record) { r.Destination.Owner = &flow.Owner{Node: "a"} }), 1, 0},
		"floating IP":              {connection("172.18.0.99:6443", unchanged), 1, 0},
		"before the isolation":     {connection("203.0.113.7:443", func(r *flow.Record) { r.Time = isolatedAt.Add(-time.Hour) }), 0, 0},
		"already denied":           {connection("203.0.113.7:443", func(r *flow.Record) { r.Verdict = flow.Denied }), 0, 0},
		"allowed resolver":         {connection("172.18.0.1:53", unchanged), 0, 0},
		"resolver in a history":    {connection("127.0.0.11:41234", func(r *flow.Record) { r.Destination.Summary = &flow.EndpointSummary{} }), 0, 1},
		"names without a DNS rule": {connection("172.18.0.1:443", func(r *flow.Record) { r.Destination.Domain = "example.com" }), 0, 1},
	} {
		r := withoutEgressIsolation(c).ownNodeReport(cluster.Traffic{Records: []flow.Record{tt.record}})
		if len(r.DeniedConnections) != tt.denied || len(r.UnknownConnections) != tt.unknown || len(r.AllowedConnections) > 0 || r.RecordedCount != 1 {
			t.Errorf("%s: got denied %v, unknown %v and allowed %v of %d, want %d denied and %d unknown of 1", name, r.DeniedConnections, r.UnknownConnections, r.AllowedConnections, r.RecordedCount, tt.denied, tt.unknown)
		}
	}
}

var policyCreation = time.Date(2026, 3, 4, 0, 0, 0, 0, time.UTC)

func clusterWithDNS(policies ...policy.Policy) policy.Cluster {
	return policy.Cluster{
		Namespaces: []identity.Namespace{{Name: "shop"}, {Name: "kube-system"}},
		Nodes: []policy.Node{{
			Name: "a", Addresses: kithtest.Addrs("172.18.0.2"), SecondaryIPs: kithtest.Addrs("172.18.0.99"), PodCIDRs: kithtest.Prefixes("10.244.1.0/24"),
		}},
		Pods:     []identity.Pod{{Namespace: "kube-system", Name: "coredns", Labels: map[string]string{"k8s-app": "kube-dns"}, Addresses: kithtest.Addrs("10.244.1.9")}},
		Policies: policies,
	}
}

func egressOfShop(rules ...policy.Rule) policy.Policy {
	return policy.Policy{Namespace: "shop", Name: "egress", Subject: labels.Everything(), Egress: new(policy.Rules(rules)), Created: policyCreation}
}

func toBlock(cidr string, except ...string) policy.Rule {
	return policy.Rule{Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix(cidr), Except: kithtest.Prefixes(except...)}}}, AllPorts: true}
}

func recordOfWeb(to, domain string) flow.Record {
	server := netip.MustParseAddrPort(to)
	return flow.Record{
		Time: policyCreation.Add(time.Hour), Direction: flow.Egress, Verdict: flow.Allowed, Protocol: "TCP",
		Source:      flow.Endpoint{Address: netip.MustParseAddr("10.244.1.2"), Owner: &flow.Owner{Namespace: "shop", Pod: "web"}},
		Destination: flow.Endpoint{Address: server.Addr(), Port: server.Port(), Domain: domain},
	}
}

func TestOwnNodeReportMissesNoLoss(t *testing.T) {
	byName := recordOfWeb("203.0.113.7:443", "example.com")
	deniedQuery := recordOfWeb("198.51.100.8:53", "")
	deniedQuery.Verdict = flow.Denied
	earlier := recordOfWeb("172.18.0.99:6443", "")
	earlier.Time = policyCreation.Add(-time.Hour)
	denyPrivate := toBlock("10.0.0.0/8")
	denyPrivate.Action = policy.Deny
	admin := policy.Policy{Tier: policy.Admin, Name: "private", Namespaces: labels.Everything(), Subject: labels.Everything(), Egress: &policy.Rules{denyPrivate}}
	for name, tt := range map[string]struct {
		policy  policy.Policy
		records []flow.Record
		lost    string
	}{
		"control":                     {egressOfShop(toBlock("203.0.113.0/24")), []flow.Record{byName}, "169.254.20.10:53"},
		"cache at the Service's IP":   {egressOfShop(toBlock("0.0.0.0/0", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")), []flow.Record{byName}, "10.96.0.10:53"},
		"denied query to another one": {egressOfShop(toBlock("203.0.113.0/24")), []flow.Record{byName, deniedQuery}, "169.254.20.10:53"},
		"Admin Deny of the pod range": {admin, []flow.Record{byName}, "169.254.20.10:53"},
		"secondary IP, older record":  {egressOfShop(), []flow.Record{earlier}, "172.18.0.99:6443"},
	} {
		c := clusterWithDNS(tt.policy)
		r := withoutEgressIsolation(c).ownNodeReport(cluster.Traffic{Records: tt.records})
		c.Pods = append(c.Pods, identity.Pod{Namespace: "shop", Name: "web", Addresses: []netip.Addr{byName.Source.Address}})
		lost := netip.MustParseAddrPort(tt.lost)
		f := policy.Flow{Source: byName.Source.Address, Destination: lost.Addr(), Protocol: identity.TCP, Port: lost.Port(), Untracked: lost.Port() == 53}
		if policy.Decide(c, f).Allowed {
			t.Fatalf("%s: the policies allow %s", name, lost)
		}
		if len(r.DeniedConnections)+len(r.UnknownConnections)+len(r.Missing) == 0 {
			t.Errorf("%s: got a clean report, although the pod loses %s", name, lost)
		}
	}
}

func TestOwnNodeReportIsUncertainOfEveryClientWhereTheCacheRuns(t *testing.T) {
	web, coreDNS := recordOfWeb("172.18.0.2:6443", ""), recordOfWeb("172.18.0.2:6443", "")
	coreDNS.Source = flow.Endpoint{Address: netip.MustParseAddr("10.244.1.9"), Owner: &flow.Owner{Namespace: "kube-system", Pod: "coredns", Labels: map[string]string{"k8s-app": "kube-dns"}}}
	egressOfSystem := egressOfShop(toBlock("172.18.0.2/32"))
	egressOfSystem.Namespace = "kube-system"
	e := withoutEgressIsolation(clusterWithDNS(egressOfShop(toBlock("172.18.0.2/32")), egressOfSystem))
	traffic := cluster.Traffic{Records: []flow.Record{web, coreDNS}}
	if r := e.ownNodeReport(traffic); len(r.UnknownConnections) > 0 {
		t.Errorf("without a cache: got unknown %v, want none", r.UnknownConnections)
	}
	e.hasDNSCache = true
	if r := e.ownNodeReport(traffic); len(r.UnknownConnections) != 1 || r.UnknownConnections[0].From != "shop/web" {
		t.Errorf("with a cache: got unknown %v, want only the DNS of shop/web", r.UnknownConnections)
	}
}

func TestRemovedRuleForTheCacheIsReported(t *testing.T) {
	web := toBlock("203.0.113.0/24")
	traffic := cluster.Traffic{Records: []flow.Record{recordOfWeb("203.0.113.7:443", "example.com")}}
	for _, cache := range []string{"169.254.20.10/32", "169.254.25.10/32", "10.96.0.10/32"} {
		with, without := clusterWithDNS(egressOfShop(web, toBlock(cache))), clusterWithDNS(egressOfShop(web))
		e := evaluation{before: with, after: without, changedPolicies: []policy.Name{with.Policies[0].Key()}, traffic: traffic}
		if r := e.report(); len(r.UnknownConnections) != 1 {
			t.Errorf("without the rule for %s: got unknown %v, want the pod's DNS", cache, r.UnknownConnections)
		}
		e.after = with
		if r := e.report(); len(r.UnknownConnections) > 0 {
			t.Errorf("with the rule for %s: got unknown %v, want none", cache, r.UnknownConnections)
		}
	}
}
