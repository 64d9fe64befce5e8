package enforce

import (
	"log/slog"
	"net/netip"
	"testing"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// TestPolicyIsAppliedAfterEarlierNodeChange checks that a policy change sees the Node change that was queued just
// before it.
func TestPolicyIsAppliedAfterEarlierNodeChange(t *testing.T) {
	e := New(slog.New(slog.DiscardHandler), &memoryTable{}, Options{})
	in := NewInput(e.log, e, Sources{}, func() int { return 1 })
	in.Network(compile.Network{Nodes: []policy.Node{{Name: "n1"}}}, func(netip.Prefix) bool { return true })
	nodes := 0
	e.put(policy.Name{Name: "deny"}, func(c *compile.Compiler) { nodes = len(c.ClusterSubset(netip.Addr{}, netip.Addr{}).Nodes) })
	e.pendingChanges.applyAll(e.compiler)
	if nodes != 1 {
		t.Errorf("the policy arrived at %d nodes, want 1", nodes)
	}
}
