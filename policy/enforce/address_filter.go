package enforce

import (
	"fmt"
	"net/netip"
	"sync"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// podIPFilter passes pods to the compiler with only the IPs that lie in their node's pod CIDRs, and remembers the pods
// whose status lists other IPs.
type podIPFilter struct {
	mu     sync.Mutex
	filter *identity.IPFilter
}

func newPodIPFilter() *podIPFilter { return &podIPFilter{filter: identity.NewIPFilter()} }

// applyPods filters a pod change and applies it to the compiler.
func (pi *podIPFilter) applyPods(c identity.PodChange, r *compile.Compiler) {
	pi.mu.Lock()
	defer pi.mu.Unlock()
	if c.All {
		r.ReplacePods(pi.filter.FilterAll(c.Put))
		return
	}
	for _, p := range c.Put {
		r.PutPod(pi.filter.Filter(p))
	}
	for _, k := range c.Delete {
		pi.filter.Forget(k)
		r.DeletePod(k)
	}
}

// setNodes updates the nodes' pod CIDRs. Pods for which that changes the set of IPs that pass the filter are given to
// the compiler again.
func (pi *podIPFilter) setNodes(nodes []policy.Node, r *compile.Compiler) {
	pi.mu.Lock()
	defer pi.mu.Unlock()
	podCIDRs := make(map[string][]netip.Prefix, len(nodes))
	for _, n := range nodes {
		podCIDRs[n.Name] = n.PodCIDRs
	}
	for _, p := range pi.filter.SetPodCIDRs(podCIDRs) {
		r.PutPod(p)
	}
}

func (pi *podIPFilter) unverifiedIPs() []netip.Addr {
	pi.mu.Lock()
	defer pi.mu.Unlock()
	return pi.filter.UnverifiedIPs()
}

// maxReportedPods limits how many pods with untrusted IPs Problems lists, so that a user cannot flood the status by
// creating many such pods.
const maxReportedPods = 8

// Problems reports the pods whose status lists untrusted IPs.
func (pi *podIPFilter) Problems() []agentapi.Problem {
	pi.mu.Lock()
	defer pi.mu.Unlock()
	var out []agentapi.Problem
	for i, p := range pi.filter.WithRejectedIPs() {
		if i == maxReportedPods {
			return append(out, problems.WithDefaults(agentapi.Problem{
				Code:   agentapi.CodePodIPUntrusted,
				Detail: "more pods list IPs outside their nodes' pod CIDRs",
			}))
		}
		where := "it is not scheduled to a node"
		if p.Node != "" {
			where = "not all of them are in the pod CIDRs of node " + p.Node
		}
		out = append(out, problems.WithDefaults(agentapi.Problem{
			Code:   agentapi.CodePodIPUntrusted,
			Object: fmt.Sprintf("pod %s", p.Key()),
			Detail: fmt.Sprintf("its status lists the IPs %v, but %s", p.Addresses, where),
		}))
	}
	return out
}
