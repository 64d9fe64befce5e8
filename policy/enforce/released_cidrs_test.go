package enforce

import (
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

func acceptAnyCIDR(netip.Prefix) bool { return true }

func parsePrefixes(all ...string) (out []netip.Prefix) {
	for _, p := range all {
		out = append(out, netip.MustParsePrefix(p))
	}
	return out
}

func prefixStrings(all []netip.Prefix) (out []string) {
	for _, p := range all {
		out = append(out, p.String())
	}
	return out
}

// TestReleasedCIDRsAreRetainedForAnHour checks that a Node's former pod CIDR stays in the cluster's ranges for an hour,
// or until a Node has it again.
func TestReleasedCIDRsAreRetainedForAnHour(t *testing.T) {
	both := []policy.Node{{Name: "n1", PodCIDRs: parsePrefixes("10.244.1.0/24", "fd00:1::/64")}, {Name: "n2", PodCIDRs: parsePrefixes("10.244.2.0/24")}}
	start := time.Unix(1000, 0)
	renumbered := []policy.Node{both[0], {Name: "n2", PodCIDRs: parsePrefixes("10.244.3.0/24")}}
	other := []policy.Node{both[0], {Name: "n4", PodCIDRs: both[1].PodCIDRs}}
	type step struct {
		after time.Duration
		nodes []policy.Node
		want  []string
	}
	for name, steps := range map[string][]step{
		"no node deleted":                     {{0, both, nil}, {1, both, nil}},
		"one node deleted":                    {{0, both, nil}, {1, both[:1], []string{"10.244.2.0/24"}}, {2, both[:1], []string{"10.244.2.0/24"}}},
		"both nodes deleted":                  {{0, both, nil}, {1, nil, []string{"10.244.1.0/24", "10.244.2.0/24", "fd00:1::/64"}}},
		"deleted node returns":                {{0, both, nil}, {1, both[:1], []string{"10.244.2.0/24"}}, {2, both, nil}},
		"CIDR reassigned after deletion":      {{0, both, nil}, {1, both[:1], []string{"10.244.2.0/24"}}, {2, other, nil}},
		"CIDR moves directly to another node": {{0, both, nil}, {1, other, nil}},
		"node gets another CIDR":              {{0, both, nil}, {1, renumbered, []string{"10.244.2.0/24"}}, {2, both, []string{"10.244.3.0/24"}}},
		"CIDR expires after an hour":          {{0, both, nil}, {1, both[:1], []string{"10.244.2.0/24"}}, {releasedCIDRRetention, both[:1], []string{"10.244.2.0/24"}}, {releasedCIDRRetention + 1, both[:1], nil}},
		"CIDR was never assigned":             {{0, both[:1], nil}, {1, both[:1], nil}},
	} {
		t.Run(name, func(t *testing.T) {
			var v releasedCIDRs
			for i, s := range steps {
				got := v.update(compile.Network{Node: "n1", Nodes: s.nodes}, start.Add(s.after), acceptAnyCIDR)
				if diff := cmp.Diff(s.want, prefixStrings(got.ReleasedCIDRs)); diff != "" || len(got.Nodes) != len(s.nodes) {
					t.Errorf("step %d: %d nodes, vacated (-want +got):\n%s", i, len(got.Nodes), diff)
				}
			}
		})
	}
}

// TestOldestReleasedCIDRsAreEvicted checks that only the most recently released CIDRs are kept when there are too many.
//
//kith:norace
func TestOldestReleasedCIDRsAreEvicted(t *testing.T) {
	var v releasedCIDRs
	at := time.Unix(1000, 0)
	var got compile.Network
	for i := range maxReleasedCIDRs + 2 {
		node := policy.Node{Name: "n1", PodCIDRs: parsePrefixes(fmt.Sprintf("10.%d.%d.0/24", i>>8, i&255))}
		got = v.update(compile.Network{Node: "n1", Nodes: []policy.Node{node}}, at.Add(time.Duration(i)), acceptAnyCIDR)
	}
	if len(got.ReleasedCIDRs) != maxReleasedCIDRs || got.ReleasedCIDRs[0] != parsePrefixes("10.0.1.0/24")[0] {
		t.Errorf("got %d CIDRs starting at %s, want maxReleasedCIDRs starting at 10.0.1.0/24", len(got.ReleasedCIDRs), got.ReleasedCIDRs[0])
	}
}

// runWithNodes starts an enforcer on a table and gives it one node for each pod CIDR. It returns a function that
// replaces the nodes.
func runWithNodes(t *testing.T, table *memoryTable, fits func(netip.Prefix) bool, cidrs ...string) (setNodes func(...string)) {
	t.Helper()
	e, _ := startEnforcer(t, table)
	in := NewInput(e.log, e, Sources{}, func() int { return 1 })
	setNodes = func(cidrs ...string) {
		n := compile.Network{Node: cidrs[0]}
		for _, cidr := range cidrs {
			n.Nodes = append(n.Nodes, policy.Node{Name: cidr, PodCIDRs: parsePrefixes(cidr)})
		}
		in.Network(n, fits)
		synctest.Wait()
	}
	setNodes(cidrs...)
	e.MarkSynced()
	synctest.Wait()
	return setNodes
}

func checkClusterRanges(t *testing.T, table *memoryTable, when string, want ...string) {
	t.Helper()
	synctest.Wait()
	have, _ := table.Read(t.Context())
	if diff := cmp.Diff(want, prefixStrings(compile.Network{}.UnassignedCIDRs(have))); diff != "" {
		t.Errorf("%s: the cluster's ranges (-want +got):\n%s", when, diff)
	}
}

func TestReleasedCIDRsExpireWithoutNodeChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const own, first, second = "10.244.1.0/24", "10.244.2.0/24", "10.244.4.0/24"
		table := &memoryTable{}
		setNodes := runWithNodes(t, table, acceptAnyCIDR, own, first, second)
		setNodes(own, second)
		time.Sleep(time.Minute)
		setNodes(own)
		time.Sleep(releasedCIDRRetention - time.Minute - time.Second)
		checkClusterRanges(t, table, "just before an hour", own, first, second)
		time.Sleep(time.Second)
		checkClusterRanges(t, table, "an hour after the first deletion", own, second)
		time.Sleep(time.Minute)
		checkClusterRanges(t, table, "an hour after the second deletion", own)
	})
}

// TestReleasedCIDRsSurviveRestart checks that a restarted agent retains the pod CIDRs of deleted Nodes, both of a Node
// deleted before the agent stopped and of Nodes deleted while it was down.
func TestReleasedCIDRsSurviveRestart(t *testing.T) {
	const own, before, during, during6, refused = "10.244.1.0/24", "10.244.2.0/24", "10.244.3.0/24", "fd00:1::/64", "10.96.0.0/24"
	table := &memoryTable{}
	synctest.Test(t, func(t *testing.T) {
		runWithNodes(t, table, acceptAnyCIDR, own, before, during, during6, refused)(own, during, during6, refused)
	})
	synctest.Test(t, func(t *testing.T) {
		runWithNodes(t, table, func(p netip.Prefix) bool { return !p.Overlaps(parsePrefixes(refused)[0]) }, own)
		checkClusterRanges(t, table, "after the restart", own, "10.244.2.0/23", during6)
		time.Sleep(releasedCIDRRetention)
		checkClusterRanges(t, table, "an hour later", own)
	})
}
