package trial

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/reservedkeys"
	"github.com/kithnet/kith/policy"
)

// agentReporter queries the agents of all nodes. *cluster.Client implements it.
type agentReporter interface {
	ExecReports(ctx context.Context, detail cluster.ReportDetail, only ...string) ([]cluster.NodeStatus, error)
}

// checkSameNamespaceSupport returns an error if a policy has the peer same-namespace, unless every agent reports that it
// supports the peer. An older agent fails such a rule closed, which can cut the traffic inside every namespace.
func checkSameNamespaceSupport(ctx context.Context, agents agentReporter, policies []policy.Policy) error {
	i := slices.IndexFunc(policies, func(p policy.Policy) bool {
		return p.HasSameNamespacePeer(policy.Ingress) || p.HasSameNamespacePeer(policy.Egress)
	})
	if i < 0 {
		return nil
	}
	nodes, err := agents.ExecReports(ctx, cluster.Summarized)
	if err != nil {
		return fmt.Errorf("check that the agents support policy %s: %w", policies[i].Key(), err)
	}
	obstacles := sameNamespaceObstacles(nodes)
	if len(obstacles) == 0 {
		return nil
	}
	return fmt.Errorf("policy %s has the peer %s, for which an agent of 0.8.0 would deny the traffic inside namespaces: %s",
		policies[i].Key(), reservedkeys.SameNamespace, strings.Join(obstacles, "; "))
}

// sameNamespaceObstacles names the nodes whose agents are not known to support the peer, and the fixes.
func sameNamespaceObstacles(nodes []cluster.NodeStatus) (obstacles []string) {
	var old, silent []string
	var firstError string
	for _, n := range nodes {
		switch {
		case n.Report == nil:
			silent = append(silent, n.Node)
			firstError = cmp.Or(firstError, n.Error)
		case !n.Report.SupportsSameNamespace:
			old = append(old, n.Node)
		}
	}
	if len(old) > 0 {
		obstacles = append(obstacles, "first upgrade Kith on "+output.Abbreviate(old))
	}
	if len(silent) > 0 {
		obstacles = append(obstacles, fmt.Sprintf("the agents on %s could not be asked (%s): restore access to them, or delete the Nodes that will not return",
			output.Abbreviate(silent), firstError))
	}
	return obstacles
}
