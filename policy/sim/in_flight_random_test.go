package sim

import (
	"fmt"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
)

// clusterChange is a named random modification of a cluster. It takes new values from donor, another random cluster.
type clusterChange struct {
	name  string
	apply func(r *rand.Rand, c *policy.Cluster, donor policy.Cluster)
}

var rolloutStart = time.Unix(1_800_000_000, 0)

// pickFrom returns a pointer to a random element of items. If items is empty, it returns a pointer to a throwaway
// value, so that callers need no check.
func pickFrom[T any](r *rand.Rand, items []T) *T {
	if len(items) == 0 {
		return new(T)
	}
	return &items[r.IntN(len(items))]
}

func clusterChanges() []clusterChange {
	return []clusterChange{
		{"add policies", func(r *rand.Rand, c *policy.Cluster, donor policy.Cluster) {
			for _, p := range donor.Policies[:min(2, len(donor.Policies))] {
				if p.Name = fmt.Sprint("new", r.Uint32()); p.Tier == policy.NetworkPolicy {
					p.Namespace = pickFrom(r, c.Pods).Namespace
				}
				c.Policies = append(c.Policies, p)
			}
		}},
		{"delete policies", func(r *rand.Rand, c *policy.Cluster, _ policy.Cluster) {
			c.Policies = slices.DeleteFunc(c.Policies, func(policy.Policy) bool { return r.IntN(3) == 0 })
		}},
		{"edit policies", func(r *rand.Rand, c *policy.Cluster, donor policy.Cluster) {
			for _, from := range donor.Policies {
				if p := pickFrom(r, c.Policies); p.Tier == from.Tier {
					p.Ingress = from.Ingress
					p.Egress = from.Egress
					p.Priority = from.Priority
					p.Subject = from.Subject
				}
			}
		}},
		{"edit a peer", func(r *rand.Rand, c *policy.Cluster, donor policy.Cluster) {
			p := pickFrom(r, c.Policies)
			for _, rules := range []**policy.Rules{&p.Ingress, &p.Egress} {
				if *rules != nil {
					*rules = new(slices.Clone(**rules))
					pods := labels.SelectorFromSet(pickFrom(r, donor.Pods).Labels)
					pickFrom(r, **rules).Peers = []policy.Peer{{Namespaces: labels.Everything(), Pods: pods}}
				}
			}
		}},
		{"schedule a policy", func(r *rand.Rand, c *policy.Cluster, _ policy.Cluster) {
			later := rolloutStart.Add(time.Minute)
			pickFrom(r, c.Policies).Window = *pickFrom(r, []policy.EnforcementWindow{{From: later}, {Until: later}, {Until: rolloutStart}, {}})
		}},
		{"relabel pods", func(r *rand.Rand, c *policy.Cluster, donor policy.Cluster) {
			for range 1 + r.IntN(3) {
				pickFrom(r, c.Pods).Labels = pickFrom(r, donor.Pods).Labels
			}
		}},
		{"relabel a namespace", func(r *rand.Rand, c *policy.Cluster, donor policy.Cluster) {
			pickFrom(r, c.Namespaces).Labels = pickFrom(r, donor.Namespaces).Labels
		}},
		{"let labels wait", func(r *rand.Rand, c *policy.Cluster, donor policy.Cluster) { *c, _ = relabelSome(r, *c, donor) }},
		{"change named ports", func(r *rand.Rand, c *policy.Cluster, donor policy.Cluster) {
			for range 3 {
				pickFrom(r, c.Pods).Ports = pickFrom(r, donor.Pods).Ports
			}
		}},
		{"stop a pod", func(r *rand.Rand, c *policy.Cluster, _ policy.Cluster) { pickFrom(r, c.Pods[1:]).Addresses = nil }},
		{"start a pod", func(r *rand.Rand, c *policy.Cluster, donor policy.Cluster) {
			p := *pickFrom(r, donor.Pods)
			p.Namespace = pickFrom(r, c.Namespaces).Name
			p.Name = fmt.Sprint("new", len(c.Pods))
			p.UID = fmt.Sprint("new", len(c.Pods))
			p.Addresses = []netip.Addr{netip.AddrFrom4([4]byte{10, 244, byte(1 + r.IntN(2)), byte(100 + len(c.Pods))})}
			c.Pods = append(c.Pods, p)
		}},
		{"relabel a node", func(r *rand.Rand, c *policy.Cluster, donor policy.Cluster) {
			pickFrom(r, c.Nodes).Labels = pickFrom(r, donor.Nodes).Labels
		}},
	}
}

func cloneCluster(c policy.Cluster) policy.Cluster {
	c.Nodes = slices.Clone(c.Nodes)
	c.Namespaces = slices.Clone(c.Namespaces)
	c.Pods = slices.Clone(c.Pods)
	c.Policies = slices.Clone(c.Policies)
	return c
}

// randomRollout creates a random cluster and applies three updates of one or two changes each. Some updates undo the
// previous one, to exercise the reuse of objects that are awaiting deletion.
func randomRollout(r *rand.Rand) (run *rollout, states []policy.Cluster, log []string, err error) {
	states = []policy.Cluster{random.Cluster(r)}
	if r.IntN(4) == 0 {
		states[0], _ = relabelSome(r, states[0], random.Cluster(r))
	}
	run = newRollout(states[0], *pickFrom(r, []int{math.MaxInt, math.MaxInt, math.MaxInt, 4}))
	run.now = rolloutStart
	for range 3 {
		next := cloneCluster(states[len(states)-1])
		if len(states) > 1 && r.IntN(4) == 0 {
			next, log = states[len(states)-2], append(log, "undo")
		} else {
			for range 1 + r.IntN(4)/3 {
				change := pickFrom(r, clusterChanges())
				change.apply(r, &next, random.Cluster(r))
				log = append(log, change.name)
			}
		}
		states, log = append(states, next), append(log, "|")
		if err = run.update(next); err == nil && r.IntN(4) == 0 {
			err = run.cleanUp()
		}
		if err != nil {
			return run, states, log, err
		}
	}
	return run, states, log, run.cleanUp()
}

// TestRandomUpdatesAreSafeInFlight checks that a packet in flight during random updates is never accepted if the old
// and the new state deny it, and never dropped if both allow it.
func TestRandomUpdatesAreSafeInFlight(t *testing.T) {
	var seen viewCoverage
	copies := 0
	for s := range testscale.Seeds(t, clusterCount/3) {
		r := random.New(s)
		run, states, log, err := randomRollout(r)
		for i := 0; i < *flowsPerCluster/3 && err == nil; i++ {
			err = run.checkFlow(random.Flow(r, *pickFrom(r, states)), &seen)
		}
		if err != nil {
			t.Fatalf("KITH_SEED=%d, updates %v: %v\n%s", s, log, err, random.Describe(states[0]))
		}
		copies += run.updatesViaCopies
	}
	t.Logf("%d updates, %d through copies; %d mixed views, %d of allowed and %d of denied packets", testscale.Count(t, clusterCount/3)*3, copies, seen.views, seen.allowed, seen.denied)
	if copies == 0 || seen.allowed == 0 || seen.denied == 0 {
		t.Error("want updates through copies, and mixed views of both allowed and denied packets")
	}
}
