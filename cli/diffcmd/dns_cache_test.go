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

func clusterWithDNS(policies ...policy.Policy) policy.Cluster {
	return policy.Cluster{
		Namespaces: []identity.Namespace{{Name: "shop"}, {Name: "kube-system"}},
		Nodes: []policy.Node{{
			Name: "a", Addresses: kithtest.Addrs("172.18.0.2"), PodCIDRs: kithtest.Prefixes("10.244.1.0/24"),
		}},
		Pods:     []identity.Pod{{Namespace: "kube-system", Name: "coredns", Labels: map[string]string{"k8s-app": "kube-dns"}, Addresses: kithtest.Addrs("10.244.1.9")}},
		Policies: policies,
	}
}

func egressOfShop(rules ...policy.Rule) policy.Policy {
	return policy.Policy{Namespace: "shop", Name: "egress", Subject: labels.Everything(), Egress: new(policy.Rules(rules))}
}

func toBlock(cidr string, except ...string) policy.Rule {
	return policy.Rule{Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix(cidr), Except: kithtest.Prefixes(except...)}}}, AllPorts: true}
}

func recordOfWeb(to, domain string) flow.Record {
	server := netip.MustParseAddrPort(to)
	return flow.Record{
		Time: time.Date(2026, 3, 4, 0, 0, 0, 0, time.UTC), Direction: flow.Egress, Verdict: flow.Allowed, Protocol: "TCP",
		Source:      flow.Endpoint{Address: netip.MustParseAddr("10.244.1.2"), Owner: &flow.Owner{Namespace: "shop", Pod: "web"}},
		Destination: flow.Endpoint{Address: server.Addr(), Port: server.Port(), Domain: domain},
	}
}

// addingPolicies returns the evaluation of a change that adds the first policies to a cluster.
func addingPolicies(records []flow.Record, policies ...policy.Policy) evaluation {
	e := evaluation{before: clusterWithDNS(), after: clusterWithDNS(policies...), traffic: cluster.Traffic{Records: records}}
	for _, p := range policies {
		e.changedPolicies = append(e.changedPolicies, p.Key())
	}
	return e
}

func TestLossOfUnrecordedDNSIsReported(t *testing.T) {
	byName := recordOfWeb("203.0.113.7:443", "example.com")
	deniedQuery := recordOfWeb("198.51.100.8:53", "")
	deniedQuery.Verdict = flow.Denied
	denyPrivate := toBlock("10.0.0.0/8")
	denyPrivate.Action = policy.Deny
	admin := policy.Policy{Tier: policy.Admin, Name: "private", Namespaces: labels.Everything(), Subject: labels.Everything(), Egress: &policy.Rules{denyPrivate}}
	for name, tt := range map[string]struct {
		policy  policy.Policy
		records []flow.Record
	}{
		"no rule for DNS":             {egressOfShop(toBlock("203.0.113.0/24")), []flow.Record{byName}},
		"cache at the Service's IP":   {egressOfShop(toBlock("0.0.0.0/0", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")), []flow.Record{byName}},
		"denied query to another one": {egressOfShop(toBlock("203.0.113.0/24")), []flow.Record{byName, deniedQuery}},
		"Admin Deny of the pod range": {admin, []flow.Record{byName}},
	} {
		if got := addingPolicies(tt.records, tt.policy).report().UnknownConnections; len(got) != 1 || got[0].To != "DNS" {
			t.Errorf("%s: got unknown %v, want the pod's DNS", name, got)
		}
	}
}

func TestEveryClientMayUseNamesWhereTheCacheRuns(t *testing.T) {
	web, coreDNS := recordOfWeb("172.18.0.2:6443", ""), recordOfWeb("172.18.0.2:6443", "")
	coreDNS.Source = flow.Endpoint{Address: netip.MustParseAddr("10.244.1.9"), Owner: &flow.Owner{Namespace: "kube-system", Pod: "coredns", Labels: map[string]string{"k8s-app": "kube-dns"}}}
	egressOfSystem := egressOfShop(toBlock("172.18.0.2/32"))
	egressOfSystem.Namespace = "kube-system"
	e := addingPolicies([]flow.Record{web, coreDNS}, egressOfShop(toBlock("172.18.0.2/32")), egressOfSystem)
	if r := e.report(); len(r.UnknownConnections) > 0 {
		t.Errorf("without a cache: got unknown %v, want none", r.UnknownConnections)
	}
	e.hasDNSCache = true
	if r := e.report(); len(r.UnknownConnections) != 1 || r.UnknownConnections[0].From != "shop/web" {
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
