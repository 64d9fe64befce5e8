package suggest

import (
	"slices"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
)

// TestSuggestedRulesUseDomainNamesWhenSafe checks that destinations found through DNS are allowed by domain name, which
// also covers the name's future IPs. The rules must use IPs instead if ByAddress is set, or if a domain rule could
// override an existing Deny rule.
func TestSuggestedRulesUseDomainNamesWhenSafe(t *testing.T) {
	denyPolicies := []policy.Policy{{Tier: policy.Baseline, Name: "apart", Namespaces: labels.Everything(), Subject: labels.Everything(), Egress: &policy.Rules{
		{Action: policy.Deny, Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: kithtest.Prefixes("203.0.113.128/25")[0]}}}, AllPorts: true},
	}}}
	for _, tt := range []struct {
		name      string
		policies  []policy.Policy
		byAddress bool
		want      bool
	}{{"by name", nil, false, true}, {"existing Deny rule", denyPolicies, false, false}, {"by address", nil, true, false}} {
		t.Run(tt.name, func(t *testing.T) {
			s := newScenario(t, webAndDBSpec+"shop/web > 203.0.113.7:443 30\nshop/web > 203.0.113.90:443 1\nshop/web > 198.51.100.1:443 30")
			s.Policies = tt.policies
			for i := range s.records {
				if d := &s.records[i].Destination; strings.HasPrefix(d.Address.String(), "203.") {
					d.Domain = "api.example.com"
				}
			}
			r, err := Suggest(Request{Cluster: s.Cluster, Records: s.records, Targets: []Target{{"shop", ""}}, Directions: []policy.Direction{policy.Egress}, ByAddress: tt.byAddress})
			if err != nil {
				t.Fatal(err)
			}
			if named := strings.Contains(r.fullText(), "api.example.com"); named != tt.want || strings.Contains(r.fullText(), "203.0.113.7/32") == tt.want || !strings.Contains(r.fullText(), "198.51.100.1/32") {
				t.Errorf("uses the domain name: got %t, want %t\n%s", named, tt.want, r.fullText())
			}
			at := slices.IndexFunc(s.Pods, func(p identity.Pod) bool { return p.Labels["app"] == "web" })
			c, elsewhere := s.Cluster, kithtest.Addrs("203.0.113.99")[0]
			c.Policies = append(slices.Clone(c.Policies), r.plainPolicies()...)
			c.DNSAnswers = []policy.DNSAnswer{{Pod: s.Pods[at].Key(), Name: "api.example.com", Address: elsewhere}}
			f := policy.Flow{Source: s.Pods[at].Addresses[0], Destination: elsewhere, Protocol: identity.TCP, Port: 443}
			if v := policy.Decide(c, f); v.Allowed != tt.want {
				t.Errorf("new IP of the domain: got %+v, want allowed %t", v.Egress, tt.want)
			}
			if f.Port = 80; policy.Decide(c, f).Allowed {
				t.Error("another port is allowed")
			}
		})
	}
}

func TestSuggestRefusesToExceedDomainLimit(t *testing.T) {
	s := newScenario(t, webAndDBSpec+"shop/web > 203.0.113.7:443 30")
	for i := range s.records {
		if d := &s.records[i].Destination; strings.HasPrefix(d.Address.String(), "203.") {
			d.Domain = "api.example.com"
		}
	}
	s.Policies = []policy.Policy{{Namespace: "shop", Name: "full", Created: time.Unix(1, 0), Subject: labels.Nothing(), Egress: &policy.Rules{
		{Peers: []policy.Peer{{Domains: slices.Repeat([]policy.Domain{"other.example"}, policy.MaxNamespaceDomains)}}, AllPorts: true},
	}}}
	_, err := Suggest(Request{Cluster: s.Cluster, Records: s.records, Targets: []Target{{"shop", ""}}, Directions: []policy.Direction{policy.Egress}})
	if err == nil || !strings.Contains(err.Error(), "would exceed their limit of 256 domain names") {
		t.Errorf("got %v, want an error about the limit of domain names", err)
	}
}
