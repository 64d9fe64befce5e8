package suggest

import (
	"net/netip"
	"testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

func TestSuggestedPoliciesKeepDNSOnTheNode(t *testing.T) {
	cache, resolver := netip.MustParseAddr("169.254.20.10"), netip.MustParseAddr("172.18.0.1")
	viaService := func(r *flow.Record) {
		if r.Destination.Port == 5432 {
			r.ServiceName = "shop/db"
		}
	}
	for name, tt := range map[string]struct {
		connections string
		change      func(*flow.Record)
		server      netip.Addr
	}{
		"control":                          {"shop/web > shop/db:5432 40", viaService, cache},
		"cache, and one other name server": {"shop/web > shop/db:5432 40\nshop/web > 198.51.100.8:53/UDP 40", viaService, cache},
		"kind's resolver":                  {"shop/web > 172.18.0.1:53/UDP 40", viaService, resolver},
	} {
		s := newScenario(t, "shop Deployment/web 1 app=web\nshop Deployment/db 1 app=db\n"+corednsSpec+"\n"+tt.connections)
		for i := range s.records {
			tt.change(&s.records[i])
		}
		r := s.suggest(t, Target{Namespace: "shop"})
		s.Policies = r.plainPolicies()
		f := policy.Flow{Source: s.Pods[0].Addresses[0], Destination: tt.server, Protocol: identity.UDP, Port: 53, Untracked: tt.server == cache}
		if !policy.Decide(s.Cluster, f).Allowed {
			t.Errorf("%s: the policies deny DNS at %s:\n%s", name, tt.server, r.fullText())
		}
	}
}

func TestEveryClientGetsDNSWhereTheCacheRuns(t *testing.T) {
	for _, hasCache := range []bool{false, true} {
		s := newScenario(t, "shop Deployment/web 1 app=web\nshop Deployment/db 1 app=db\n"+corednsSpec+"\nshop/web > shop/db:5432 40")
		r := s.suggestWith(t, Request{HasDNSCache: hasCache})
		s.Policies = r.plainPolicies()
		query := policy.Flow{Source: s.Pods[0].Addresses[0], Destination: netip.MustParseAddr("169.254.20.10"), Protocol: identity.UDP, Port: 53, Untracked: true}
		if got := policy.Decide(s.Cluster, query).Allowed; got != hasCache {
			t.Errorf("cache runs: %t, but DNS is allowed: %t\n%s", hasCache, got, r.fullText())
		}
	}
}
