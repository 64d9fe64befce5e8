package why

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
)

func tcpRule(port uint16, peers ...policy.Peer) policy.Rule {
	return policy.Rule{Peers: peers, Ports: []policy.Port{{Protocol: identity.TCP, First: port, Last: port}}}
}

func cidrPeer(cidr string, except ...string) policy.Peer {
	return policy.Peer{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix(cidr), Except: kithtest.Prefixes(except...)}}
}

func domainPeer(name policy.Domain) policy.Peer { return policy.Peer{Domains: []policy.Domain{name}} }

// shopWithRules returns the test cluster with an API server, and one policy that has the rules in both directions.
func shopWithRules(rules policy.Rules) Snapshot {
	snap := shopCluster()
	snap.Cluster.Policies = []policy.Policy{{Namespace: "shop", Name: "p", Subject: labels.Everything(), Ingress: &rules, Egress: &rules}}
	snap.Cluster.APIServer = []netip.AddrPort{netip.MustParseAddrPort("192.0.2.2:6443")}
	snap = snap.withAPIService()
	snap.Services[len(snap.Services)-1].ClusterIPs = kithtest.Addrs("10.96.7.1")
	return snap
}

func TestDenialIsExplainedWithTheRuleThatWasMeant(t *testing.T) {
	const apiServer = "default/svc/kubernetes:443"
	pods := policy.Peer{OwnNamespace: true, Pods: labels.Everything()}
	for _, tt := range []struct {
		name, from, to string
		rules          policy.Rules
		want           string
	}{
		{"the API server's ClusterIP", "shy-0", apiServer, policy.Rules{tcpRule(53, pods), tcpRule(443, cidrPeer("10.96.7.1/32"))},
			"10.96.7.1, the IP of Service default/kubernetes, but policies see its endpoint 192.0.2.2 port 6443; select kith.network/peer=api-server"},
		{"the Service CIDR", "shy-0", "svc/api", policy.Rules{tcpRule(8080, cidrPeer("10.96.0.0/16"))}, "select the Service's pods"},
		{"a load balancer's IP", "shy-0", "198.51.100.1:80", policy.Rules{tcpRule(80, cidrPeer("198.51.100.1/32"))}, "the IP of Service shop/api"},
		{"a rule for the internet", "shy-0", "svc/api", policy.Rules{tcpRule(8080, cidrPeer("0.0.0.0/0", "10.244.0.0/16"))}, "the rule excepts 10.244.2.7"},
		{"the Service's port", "shy-0", apiServer, policy.Rules{tcpRule(443, cidrPeer("0.0.0.0/0"))}, "allows port 443, but policies see the target port, 6443"},
		{"from a mesh IP", "10.244.1.1", "api-0:80", policy.Rules{tcpRule(80, cidrPeer("10.244.0.0/16"))},
			"192.0.2.1 is not in 10.244.0.0/16: a CIDR matches a node by that IP, not by its mesh IP 10.244.1.1"},
		{"to a mesh IP", "shy-0", "10.244.2.1:80", policy.Rules{tcpRule(80, cidrPeer("10.244.2.1/32"))}, "not by its mesh IP 10.244.2.1"},
		{"a node behind its mesh IP", "node/n-1", "api-0:80", policy.Rules{tcpRule(80, pods)}, "node n-1 (192.0.2.1, mesh IP 10.244.1.1) is not a pod"},
		{"an unlisted domain", "shy-0", "c.example:443", policy.Rules{tcpRule(443, pods, domainPeer("a.example"), domainPeer("b.example"))},
			"the domain is c.example, but the rule allows a.example or b.example"},
		{"a listed domain on another port", "shy-0", "a.example:443", policy.Rules{tcpRule(80, domainPeer("a.example")), tcpRule(443, domainPeer("b.example"))},
			"the port is 443/TCP, but the rule allows 80/TCP"},
		{"an IP without a name", "shy-0", "203.0.113.9:443", policy.Rules{tcpRule(443, domainPeer("a.example"), domainPeer("b.example"))},
			"has not resolved a.example or b.example to 203.0.113.9"},
	} {
		trace := mustPlan(t, shopWithRules(tt.rules), tt.from, tt.to)
		r := trace.Complete(healthyResponses(trace), time.Time{})
		if got := resultText(r); r.Verdict != Blocked || !strings.Contains(got, tt.want) {
			t.Errorf("%s: got %s\nwant a denial with %q", tt.name, got, tt.want)
		}
	}
}
