package sim

import (
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/random"
)

// allowsLocally reports whether the policies of a node's pods allow a flow.
func allowsLocally(c *compile.Compiler, f policy.Flow) bool {
	attached, v := c.AttachedIPs(), policy.DecideWithPending(c.ClusterSubset(f.Source, f.Destination), f)
	return (!attached[f.Source] || v.Egress.Allowed) && (!attached[f.Destination] || v.Ingress.Allowed)
}

func coversFlow(r compile.Revocations, f policy.Flow) bool {
	return r.RulesChanged && (!r.OnlyAffected || slices.ContainsFunc(r.AffectedIPs, func(a netip.Addr) bool { return a == f.Source || a == f.Destination }))
}

func TestRevocationsCoverEveryFlowThatBecomesDenied(t *testing.T) {
	changes := slices.DeleteFunc(clusterChanges(), func(c clusterChange) bool { return c.name == "stop a pod" || c.name == "start a pod" })
	limited := 0
	for seed := range testscale.Seeds(t, 40) {
		r := random.New(seed)
		state := random.Cluster(r)
		c := compiletest.CompilerOf(compiletest.NodeInput(state, state.Nodes[0].Name))
		c.SetTime(rolloutStart)
		c.Commit()
		for range 8 {
			var allowed []policy.Flow
			for range 60 {
				if f := random.Flow(r, state); allowsLocally(c, f) {
					allowed = append(allowed, f)
				}
			}
			var names []string
			for range 1 + r.IntN(3) {
				next, change := cloneCluster(state), pickFrom(r, changes)
				change.apply(r, &next, random.Cluster(r))
				applyDifference(c, state, next)
				if state, names = next, append(names, change.name); r.IntN(4) == 0 {
					c.Ruleset() // recomputes without a commit
				}
			}
			c.SetTime(rolloutStart)
			c.Commit()
			for _, f := range allowed {
				if allowsLocally(c, f) {
					continue
				}
				if !coversFlow(c.Revocations(), f) {
					t.Fatalf("seed %d: %q denied %+v, but got %+v", seed, names, f, c.Revocations())
				}
				if c.Revocations().OnlyAffected {
					limited++
				}
			}
		}
	}
	if limited == 0 {
		t.Error("got no denied flow with limited revocations")
	}
}

// applyDifference updates a Compiler as watches do, which leave unchanged policies alone.
func applyDifference(c *compile.Compiler, before, after policy.Cluster) {
	c.SetNetwork(compiletest.NodeInput(after, after.Nodes[0].Name).Network)
	c.ReplaceNamespaces(after.Namespaces)
	c.ReplacePods(after.Pods)
	for _, p := range before.Policies {
		if !slices.ContainsFunc(after.Policies, func(q policy.Policy) bool { return q.Key() == p.Key() }) {
			c.DeletePolicy(p.Key())
		}
	}
	for _, p := range after.Policies {
		if !slices.ContainsFunc(before.Policies, func(q policy.Policy) bool { return reflect.DeepEqual(p, q) }) {
			c.PutPolicy(p)
		}
	}
}
