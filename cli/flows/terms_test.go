package flows

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/policy/flow"
)

func searchToPostgres() *flow.Record {
	return &flow.Record{
		Node: "node-2", Direction: flow.Ingress, Verdict: flow.Denied, Protocol: "TCP", Decision: &flow.Decision{IsolatedBy: []string{"data/closed"}},
		Source: flow.Endpoint{
			Address: netip.MustParseAddr("fd00::1"),
			Owner:   &flow.Owner{Namespace: "shop", Pod: "search-7c9d-x7k2q", Workload: "Deployment/search", Labels: map[string]string{"app": "search"}},
		},
		Destination: flow.Endpoint{
			Address: netip.MustParseAddr("fd00::2"), Port: 5432, Owner: &flow.Owner{Namespace: "data", Pod: "postgres-0", Workload: "StatefulSet/postgres"},
		},
	}
}

func TestTermsSelectLikeTheFlags(t *testing.T) {
	for want, filter := range map[bool]string{
		true: `shop ns:data namespace:da* deploy/search shop/deploy/search search postgres-0 *gres to:postgres to:sts/postgres from:app=search workload:search
			pod:postgres-0 5432 port:5432 port:5432/TCP port:5432/tcp/IPv6 tcp protocol:TCP denied policy:closed policy:data/closed node:node-2 fd00::1
			to:[fd00::2] fd00::/64 -ingress -port:53 NS:shop`,
		false: `ingress egress ns:search sho deploy/postgres data/deploy/search from:data to:search port:543 port:5432/UDP udp allowed audit policy:clo
			node:node-1 fd00::3 -shop -denied`,
	} {
		for _, term := range ResolveTerms(t.Context(), lookup.Resolver{}, filter) {
			if got := term.Matches(searchToPostgres()); got != want || term.matches == nil {
				t.Errorf("%s: got %t (%v), want %t", term.Text, got, term.Problem, want)
			}
		}
	}
}

func TestInvalidTermSelectsNothingAndSaysWhy(t *testing.T) {
	for text, want := range map[string]string{
		"colour:red": "unknown term", "-colour:red": "unknown term", "db:5432": "unknown term", "port:http": "not a port", "port:70000": "not a port",
		"port:80/QUIC": "use TCP", "ns:a/b": "not the name of a namespace", "shop/what/web": "the kind must be",
	} {
		term := ResolveTerms(t.Context(), lookup.Resolver{}, text)[0]
		if term.Matches(searchToPostgres()) || term.Problem == nil || !strings.Contains(term.Problem.Error(), want) {
			t.Errorf("%s: got the problem %v, want no match and %q", text, term.Problem, want)
		}
	}
}

func FuzzTerms(f *testing.F) {
	f.Add("-from:shop/deploy/web port:80/TCP/IPv6 [::1] a=b ns:")
	f.Fuzz(func(t *testing.T, text string) {
		for _, term := range ResolveTerms(t.Context(), lookup.Resolver{}, text) {
			term.MatchesPolicy("data/closed")
			if term.matches == nil && (term.Problem == nil || term.Matches(searchToPostgres())) {
				t.Errorf("%q is invalid, but has no problem or matches", term.Text)
			}
			term.Matches(searchToPostgres())
		}
	})
}
