package diff

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// firstPolicies returns a cluster before and after each of the n pods in namespace shop gets a policy for both
// directions. Each pod may then reach only the next one, on port 80. Two other namespaces have no policies.
func firstPolicies(n int) (before, after policy.Cluster) {
	app := func(i int) labels.Set { return labels.Set{"app": fmt.Sprint("app", (i+n)%n)} }
	rulesFor := func(i int) *policy.Rules {
		peer := policy.Peer{OwnNamespace: true, Pods: app(i).AsSelector()}
		return &policy.Rules{{Peers: []policy.Peer{peer}, Ports: []policy.Port{{Protocol: identity.TCP, First: 80, Last: 80}}}}
	}
	for ns, namespace := range []string{"shop", "blog", "wiki"} {
		before.Namespaces = append(before.Namespaces, identity.Namespace{Name: namespace})
		for i := range n {
			ip := netip.AddrFrom4([4]byte{10, byte(ns), byte(i / 200), byte(1 + i%200)})
			before.Pods = append(before.Pods, identity.Pod{Namespace: namespace, Name: app(i)["app"], Labels: app(i), Addresses: []netip.Addr{ip}})
		}
	}
	after = before
	for i := range n {
		after.Policies = append(after.Policies, policy.Policy{
			Namespace: "shop", Name: app(i)["app"], Subject: app(i).AsSelector(), Ingress: rulesFor(i - 1), Egress: rulesFor(i + 1),
		})
	}
	return before, after
}

func TestByServerCoversExactlyTheChangedFlows(t *testing.T) {
	before, after := firstPolicies(8)
	d := newDiffChecker(before, after, ByServer)
	ports := []policy.Flow{{Protocol: identity.TCP, Port: 80}, {Protocol: identity.TCP, Port: 81}}
	for _, from := range d.endpoints {
		for _, to := range d.endpoints {
			if from.Type != Pod && to.Type != Pod {
				continue
			}
			if _, _, err := d.checkPair(from, to, ports); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestByServerJoinsOnlyManyClients(t *testing.T) {
	for _, c := range []struct {
		pods     int
		grouping Grouping
		want     string // the line for the connections from app2 to app0
	}{
		{4, ByServer, "[shop/app2]: no rule of shop/app2 allows it"},
		{50, ByCause, "[shop/app2]: no rule of shop/app2 allows it"},
		{5, ByServer, "[shop/* (but not shop/app4)]: no rule of the client's policies allows it"},
	} {
		before, after := firstPolicies(c.pods)
		r := CompareExisting(before, after, c.grouping)
		pods := r.endpointsByName()
		f := Flow{pods["shop/app2"][0], pods["shop/app0"][0], identity.TCP, 80, "IPv4"}
		i := slices.IndexFunc(r.Lines, func(l Line) bool { return l.covers(f) })
		if i < 0 {
			t.Fatalf("%d pods: no line covers the connection", c.pods)
		}
		_, peers := r.NameIndex().Abbreviate(r.Lines[i])
		if got := fmt.Sprint(peers, ": ", r.Lines[i].DecisionChanges[1].New); got != c.want {
			t.Errorf("%d pods: got %s, want %s", c.pods, got, c.want)
		}
	}
}

func TestFirstPoliciesTakeLinearLinesAndAllocations(t *testing.T) {
	cost := func(pods int) (lines int, allocations float64) {
		before, after := firstPolicies(pods)
		allocations = testing.AllocsPerRun(1, func() { lines = len(CompareExisting(before, after, ByServer).Lines) })
		return lines, allocations
	}
	smallLines, small := cost(20)
	largeLines, large := cost(200)
	if largeLines > 10*smallLines || large > 15*small {
		t.Errorf("ten times the pods: got %d instead of %d lines and %.0f times the allocations, want at most 10 and 15 times", largeLines, smallLines, large/small)
	}
}
