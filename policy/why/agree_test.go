package why

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/random"
	"github.com/kithnet/kith/policy/sim"
)

// TestCorrectRulesNeverCauseKernelPolicyMismatch traces random flows through correctly compiled rulesets, and checks
// that no hop reports a difference between the kernel and the policies.
func TestCorrectRulesNeverCauseKernelPolicyMismatch(t *testing.T) {
	requests := 0
	for s := range testscale.Seeds(t, 60) {
		r := random.New(s)
		c := random.Cluster(r)
		c.DNSAnswers = nil
		local := map[string]*sim.Simulator{}
		for _, n := range c.Nodes {
			network := compile.Network{Node: n.Name, Nodes: c.Nodes}
			local[n.Name] = sim.ForNode(network, compiletest.NodeInput(c, n.Name).Attachments, compiletest.MemoryTable(compiletest.NodeRuleset(c, n.Name)))
		}
		snap := Snapshot{Cluster: c}
		for _, p := range c.Pods {
			snap.Pods = append(snap.Pods, Pod{PodKey: p.Key(), Labels: p.Labels, Addresses: p.Addresses, Ready: true})
		}
		for range 40 {
			f := random.Flow(r, c)
			trace := snap.choosePath(Trace{}, []connectionPath{{from: snap.endpointAt(f.Source), to: snap.endpointAt(f.Destination), egressFlow: f, ingressFlow: f}})
			for _, end := range []*endpoint{&trace.path.from, &trace.path.to} {
				i := slices.IndexFunc(c.Nodes, func(n policy.Node) bool {
					return slices.ContainsFunc(n.PodCIDRs, func(p netip.Prefix) bool { return p.Contains(end.address) })
				})
				if i >= 0 {
					end.node = c.Nodes[i].Name
				}
			}
			var responses []Response
			for _, request := range trace.Requests() {
				requests++
				passes, by, err := local[request.Node].IsDelivered(f)
				if err != nil {
					t.Fatal(err)
				}
				responses = append(responses, Response{NodeTrace: &agentapi.NodeTrace{Accepted: passes, DroppedBy: by}})
			}
			for _, hop := range trace.Complete(responses, time.Time{}).Hops {
				if hop.Kernel != nil && hop.Kernel.Differs {
					t.Fatalf("seed %d: %v: hop %+v reports a differing kernel verdict %+v\n%s", s, f, hop, *hop.Kernel, random.Describe(c))
				}
			}
		}
	}
	if requests < 1000 {
		t.Errorf("made %d agent requests, want at least 1000 for a meaningful test", requests)
	}
}
