package matrix

import (
	"fmt"
	"net/netip"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// TestVerdictCacheIsBoundedAndCorrect uses more pairs of pod classes than the cache holds, and compares every verdict
// with policy.Decide.
func TestVerdictCacheIsBoundedAndCorrect(t *testing.T) {
	c := policy.Cluster{Namespaces: []identity.Namespace{{Name: "n"}}}
	var endpoints []Endpoint
	for i := range 30 {
		p := identity.Pod{Namespace: "n", Name: fmt.Sprint("p", i), Labels: map[string]string{"kind": fmt.Sprint(i)}, Addresses: []netip.Addr{netip.AddrFrom4([4]byte{10, 0, 0, byte(i)})}}
		c.Pods = append(c.Pods, p)
		endpoints = append(endpoints, Endpoint{Name: p.Key().String(), Namespace: "n", Labels: p.Labels, Addresses: p.Addresses})
		from := policy.Peer{OwnNamespace: true, Pods: labels.SelectorFromSet(labels.Set{"kind": fmt.Sprint((i + 1) % 30)})}
		c.Policies = append(c.Policies, policy.Policy{
			Namespace: "n", Name: p.Name, Subject: labels.SelectorFromSet(p.Labels),
			Ingress: &policy.Rules{{Peers: []policy.Peer{from}, AllPorts: true}},
		})
	}
	m := New(c)
	m.maxCacheEntries = 100
	cells := 0
	for cell := range m.Cells(endpoints, endpoints, []Port{{identity.TCP, 80}, {identity.UDP, 53}}) {
		if cells++; len(m.verdictCache) > m.maxCacheEntries {
			t.Fatalf("got %d cached verdicts, want at most %d", len(m.verdictCache), m.maxCacheEntries)
		}
		if want := policy.Decide(c, cell.Flow); cell.Verdict() != want {
			t.Fatalf("%v: %+v, want %+v", cell.Flow, cell.Verdict(), want)
		}
	}
	if cells != 30*30*2 {
		t.Errorf("got %d cells, want 1800", cells)
	}
}
