package cluster

import (
	"context"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/task"
)

const (
	// checkRequestMargin delays the request for a check. A report dates a check too early by the time that the query
	// took to reach the agent, and the check must count nevertheless.
	checkRequestMargin = 300 * time.Millisecond
	// checkRequestTimeout limits the exec that requests a check.
	checkRequestTimeout = 10 * time.Second
)

// UncheckedNodes returns the ready nodes that may still apply a change from before start, because their last check of a
// watch began too early. Equal digests prove less, because an object's creation and deletion may both be on their way.
func UncheckedNodes(nodes []NodeStatus, start time.Time) (unchecked []NodeStatus) {
	enforced := []string{
		apiwatch.Pods, apiwatch.Namespaces, apiwatch.Nodes, apiwatch.NetworkPolicies, apiwatch.ClusterNetworkPolicies,
		apiwatch.EgressGateways, apiwatch.NodeFirewalls,
	}
	for _, n := range nodes {
		maxAge := n.Queried.Sub(start) - apiwatch.MaxServerLag
		isUnchecked := func(in agentapi.Input) bool {
			return slices.Contains(enforced, in.Resource) && in.Digest != "" && in.AgeSeconds > maxAge.Seconds()
		}
		if n.Ready() && slices.ContainsFunc(n.Report.Inputs, isUnchecked) {
			unchecked = append(unchecked, n)
		}
	}
	return unchecked
}

// RequestChecks asks agents for a check of their watches that satisfies UncheckedNodes. It ignores failures, because an
// agent also checks periodically, and whenever it is asked to publish its status.
func (c *Client) RequestChecks(ctx context.Context, nodes []NodeStatus, start time.Time) {
	task.Sleep(ctx, time.Until(start.Add(apiwatch.MaxServerLag+checkRequestMargin)))
	var group errgroup.Group
	group.SetLimit(Concurrency)
	for _, n := range nodes {
		if n.Published {
			continue
		}
		group.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, checkRequestTimeout)
			defer cancel()
			_, err := c.exec(ctx, n.Pod, []string{"/kith", "status", "--check-watches"})
			return err
		})
	}
	_ = group.Wait()
}
