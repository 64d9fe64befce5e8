package lint

import (
	"slices"
	"testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
)

// TestDenialsBetweenKnownPodsAgreeWithReferenceEvaluator checks on random clusters that lint denies exactly what
// policy.Decide denies, that the shortcut lacksRule denies nothing else, and that lint recognizes the allowing policy.
func TestDenialsBetweenKnownPodsAgreeWithReferenceEvaluator(t *testing.T) {
	bySameNamespace := 0
	for seed := range testscale.Seeds(t, 400) {
		r := random.New(seed)
		c := random.Cluster(r)
		for range 30 {
			client, server, f := c.Pods[r.IntN(len(c.Pods))], c.Pods[r.IntN(len(c.Pods))], random.Flow(r, c)
			if len(client.Addresses) == 0 || len(server.Addresses) == 0 || client.Key() == server.Key() || f.Port == 0 {
				continue
			}
			client.Addresses, server.Addresses = client.Addresses[:1], server.Addresses[:1]
			if client.Addresses[0] == server.Addresses[0] {
				continue
			}
			pair := policy.Cluster{Namespaces: c.Namespaces, Policies: c.Policies, Pods: []identity.Pod{client, server}}
			want := policy.Decide(pair, policy.Flow{Source: client.Addresses[0], Destination: server.Addresses[0], Protocol: f.Protocol, Port: f.Port})
			l := newLinter(Input{Cluster: pair, Workloads: []Workload{{Pod: client, HasRealIP: true}, {Pod: server, HasRealIP: true}}})
			egress := connectionSide{policy.Egress, l.newPod(client, &l.Workloads[0]), l.newPod(server, &l.Workloads[1]), onePort(f.Protocol, f.Port)}
			for s, d := range map[*connectionSide]policy.Decision{&egress: want.Egress, new(egress.opposite()): want.Ingress} {
				if denied, lacksRule := l.denies(*s), l.lacksRule(*s); denied == d.Allowed || lacksRule && d.Allowed {
					t.Fatalf("seed %d: %s to %s on %v: got denied %t and no rule %t, want %+v\n%s", seed, client.Key(), server.Key(), s.port, denied, lacksRule, d, random.Describe(pair))
				}
				i := slices.IndexFunc(c.Policies, func(p policy.Policy) bool { return p.Key() == d.Policy })
				if i < 0 {
					continue
				}
				if d.Allowed && !s.mayBeAllowedBy(c.Policies[i]) {
					t.Fatalf("seed %d: %s to %s on %v: got no rule that may allow it, want %+v\n%s", seed, client.Key(), server.Key(), s.port, d, random.Describe(pair))
				}
				if c.Policies[i].HasSameNamespacePeer(s.direction) {
					bySameNamespace++
				}
			}
		}
	}
	if bySameNamespace < 100 {
		t.Errorf("got %d decisions by policies with a peer in the same namespace, want at least 100", bySameNamespace)
	}
}
