package enforce

import (
	"fmt"
	"net/netip"
	"sync"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// screen hands the compiler pods with the addresses that count, and remembers who stated others.
type screen struct {
	mu     sync.Mutex
	screen *identity.Screen
}

func newScreen() *screen { return &screen{screen: identity.NewScreen()} }

// take hands on a change of pods.
func (s *screen) take(c identity.PodChange, r *compile.Compiler) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.All {
		r.ReplacePods(s.screen.Pods(c.Put))
		return
	}
	for _, p := range c.Put {
		r.PutPod(s.screen.Pod(p))
	}
	for _, k := range c.Delete {
		s.screen.Forget(k)
		r.DeletePod(k)
	}
}

// nodes hands on the pods that count otherwise now that nodes have other pod CIDRs.
func (s *screen) nodes(nodes []policy.Node, r *compile.Compiler) {
	s.mu.Lock()
	defer s.mu.Unlock()
	homes := make(map[string][]netip.Prefix, len(nodes))
	for _, n := range nodes {
		homes[n.Name] = n.PodCIDRs
	}
	for _, p := range s.screen.SetHomes(homes) {
		r.PutPod(p)
	}
}

// maxDoubts bounds how many pods Problems names: who makes such pods can make many.
const maxDoubts = 8

// Problems returns which pods' addresses do not count.
func (s *screen) Problems() []agentapi.Problem {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []agentapi.Problem
	for i, p := range s.screen.Doubted() {
		if i == maxDoubts {
			return append(out, agentapi.Problem{
				Code: agentapi.CodePodIPUntrusted, Severity: agentapi.SeverityWarning,
				Detail: "more pods list IPs outside their nodes' pod CIDRs",
			})
		}
		where := "it is not scheduled to a node"
		if p.Node != "" {
			where = "not all of them are in the pod CIDRs of node " + p.Node
		}
		out = append(out, agentapi.Problem{
			Code: agentapi.CodePodIPUntrusted, Severity: agentapi.SeverityWarning, Object: fmt.Sprintf("pod %s", p.Key()),
			Detail: fmt.Sprintf("its status lists the IPs %v, but %s", p.Addresses, where),
			Effect: "Policies do not attribute those IPs to the pod.",
			Remedy: "Recreate the pod if it predates Kith or its node's pod CIDR. Otherwise, check who writes its status.",
		})
	}
	return out
}
