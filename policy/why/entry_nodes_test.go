package why

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
)

func TestLoadBalancerIPIsTracedThroughEachEligibleNode(t *testing.T) {
	type changes = []func(*Snapshot)
	onlyNodes, onlyClients := admitOnly("192.0.2.0/24"), admitOnly("203.0.113.0/24")
	local := func(snap *Snapshot) { snap.Services[0].ExternalTrafficLocal = true }
	externalIP := func(snap *Snapshot) { snap.Services[0].IsLoadBalancer = false }
	down := func(snap *Snapshot) { snap.NotReady = []string{"n-1"} }
	excluded := func(snap *Snapshot) { snap.Cluster.Nodes[0].Labels = map[string]string{excludedFromLoadBalancers: ""} }
	large := func(snap *Snapshot) {
		for i := range maxEntryNodes {
			snap.Cluster.Nodes = append(snap.Cluster.Nodes, policy.Node{Name: fmt.Sprint("m-", i), Addresses: kithtest.Addrs(fmt.Sprint("192.0.2.", 10+i))})
		}
	}
	for name, tt := range map[string]struct {
		changes changes
		want    Verdict
		text    string
	}{
		"no policy":         {nil, Passes, "all eligible nodes agree: it passes through n-2, n-1"},
		"closed":            {changes{admitOnly("198.51.100.0/24")}, Blocked, "all eligible nodes agree: it stops through n-2, n-1"},
		"only nodes":        {changes{onlyNodes}, Unclear, "depends on the node that receives it: it passes through n-1, and stops through n-2"},
		"only clients":      {changes{onlyClients}, Unclear, "it passes through n-2, and stops through n-1"},
		"Local":             {changes{onlyClients, local}, Passes, "it passes through n-2"},
		"Local external IP": {changes{local, externalIP}, Unclear, "none of its pods is on n-1"},
		"node is down":      {changes{onlyNodes, down}, Unclear, "it passes through n-1, and stops through n-2"},
		"node is excluded":  {changes{onlyClients, excluded}, Unclear, "it passes through n-2, and stops through n-1"},
		"many nodes":        {changes{admitOnly("198.51.100.0/24"), large}, Unclear, "only 32 of 34 eligible nodes"},
	} {
		snap := dualStackCluster()
		snap.SecondaryIPOwners = nil
		for _, change := range tt.changes {
			change(&snap)
		}
		trace := mustPlan(t, snap, "203.0.113.7", "192.0.2.100:80")
		var results []Result
		for _, through := range trace.ThroughEachNode() {
			results = append(results, completeHealthy(through))
		}
		r, _ := trace.CompareNodes(results)
		if r.Verdict != tt.want || r.Families[0].Verdict != tt.want || !strings.Contains(resultText(r), tt.text) {
			t.Errorf("%s: got %s\nwant %s, %q", name, resultText(r), tt.want, tt.text)
		}
	}
}

// TestClientOutsideTheSourceRangesIsTracedOnce matters in a large cluster, where untraced nodes leave a verdict
// unknown.
func TestClientOutsideTheSourceRangesIsTracedOnce(t *testing.T) {
	snap := dualStackCluster()
	snap.SecondaryIPOwners, snap.Services[0].SourceRanges = nil, kithtest.Prefixes("198.51.100.0/24")
	for client, want := range map[string]int{"203.0.113.7": 0, "198.51.100.7": 2} {
		if got := len(mustPlan(t, snap, client, "192.0.2.100:80").ThroughEachNode()); got != want {
			t.Errorf("%s: got traces through %d nodes, want %d", client, got, want)
		}
	}
}
