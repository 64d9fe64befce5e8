package preflight

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"go4.org/netipx"
	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/nodepod"
	"github.com/kithnet/kith/internal/nodetask"
)

const (
	// maxFactsPages limits the pods that one node runs to return its routes. A page has 200 to 1,000 routes.
	maxFactsPages = 32
	// maxRequestPrefixes keeps a request below Linux's limit of 128 KiB for an environment variable.
	maxRequestPrefixes = 2000
)

// inspectNodes gathers the nodes' facts and probes their ports. All results arrive as termination messages, because
// logs and exec may work only once there is a pod network.
func (c *clusterFacts) inspectNodes(ctx context.Context, client *cluster.Client, o Options) error {
	runner, err := nodepod.NewRunner(ctx, client, o.Image, o.Timeout, o.Progress)
	if err != nil {
		return err
	}
	common := nodetask.Request{Config: o.Config, InstalledConfig: c.installedConfig, APIServers: c.addresses.APIServers, PodCIDRs: c.mergedPodCIDRs()}
	c.forEachSupportedNode(ctx, func(n *node) {
		request := common
		request.InternalIPs, request.HasAgent, request.AgentReady = n.InternalIPs, n.hasAgent, n.agentReady
		request.PeerIPs, request.APIServerPorts = c.tunneledPeerIPs(n), c.addresses.APIServerPorts
		n.facts, n.inspectErr = gatherFacts(ctx, runner, n.Name, nodetask.GatherFacts, request)
		n.factsDelay = time.Since(c.started)
	})
	c.probePorts(ctx, runner)
	if err := runner.DeletePods(ctx); err != nil || ctx.Err() == nil {
		return err
	}
	return cluster.ErrInterrupted
}

// gatherFacts runs a task once for each page of the node's routes.
func gatherFacts(ctx context.Context, runner *nodepod.Runner, node string, task nodetask.Task, request nodetask.Request) (*nodetask.Facts, error) {
	var routes []nodetask.Route
	for range maxFactsPages {
		var page nodetask.Facts
		if _, err := runner.Run(ctx, node, task, request, &page); err != nil {
			return nil, err
		}
		if routes = append(routes, page.Routes...); !page.MoreRoutes || len(routes) == 0 {
			page.Routes = routes
			return &page, nil
		}
		request.RoutesAfter = routes[len(routes)-1]
	}
	return nil, fmt.Errorf("the node has more than %d routes that overlap the pod CIDRs", len(routes))
}

// mergedPodCIDRs returns the ranges in which the checks need the nodes' routes, or nil for all routes.
func (c *clusterFacts) mergedPodCIDRs() []netip.Prefix {
	var builder netipx.IPSetBuilder
	cidrs := slices.Concat(c.cfg.PodCIDRs, c.addresses.PodRanges)
	for _, n := range c.nodes {
		cidrs = append(cidrs, n.RequestedPodCIDRs...)
	}
	for _, cidr := range cidrs {
		builder.AddPrefix(cidr)
	}
	set, _ := builder.IPSet() // the error names invalid prefixes, which the set omits
	if merged := set.Prefixes(); len(merged) <= maxRequestPrefixes {
		return merged
	}
	return nil
}

func (c *clusterFacts) forEachSupportedNode(ctx context.Context, do func(*node)) {
	var group errgroup.Group
	group.SetLimit(cluster.Concurrency)
	for _, n := range c.nodes {
		if n.hasSupportedPlatform() && ctx.Err() == nil {
			group.Go(func() error { do(n); return nil })
		}
	}
	_ = group.Wait()
}
