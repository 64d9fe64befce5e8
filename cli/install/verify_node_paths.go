package install

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/internal/nodepaths"
	"github.com/kithnet/kith/cli/status"
)

const nodePathAdvice = "Check the nodes' firewalls. With encryptNodes or sites, traffic between nodes arrives on kith0 and kith1, except on exempt ports."

// verifyNodePaths waits until the connections between nodes work as well as before the change. It tests the paths from
// and to the given nodes, or all paths if nodes is nil, and returns their last results. It omits the paths of the
// nodes in except.
func (i Installer) verifyNodePaths(ctx context.Context, nodes []string, except map[string]bool) (last []nodepaths.Result, err error) {
	selection := nodepaths.Selection{IncludesPath: func(r nodepaths.Result) bool {
		return r.Routed && !except[r.From] && !except[r.To] && (nodes == nil || slices.Contains(nodes, r.From) || slices.Contains(nodes, r.To))
	}}
	var lost []nodepaths.Result
	err = i.await(ctx, func() (_ waitState, err error) {
		last, err = nodepaths.Connect(ctx, i.Client, selection)
		lost = nodepaths.Lost(i.nodePathsBefore, last)
		return waitState{checks: nodePathChecks(lost)}, err
	})
	if err != nil && len(lost) > 0 && ctx.Err() == nil {
		return nil, fmt.Errorf("the change broke connections between nodes: %w\n%s", err, nodePathAdvice)
	}
	return last, err
}

// verifyAllNodePaths is verifyNodePaths for the whole cluster. It also warns of broken paths that are not known to have
// worked before.
func (i Installer) verifyAllNodePaths(ctx context.Context) error {
	paths, err := i.verifyNodePaths(ctx, nil, nil)
	if broken := nodepaths.Broken(paths); len(broken) > 0 {
		i.Printf("warning: some connections between nodes fail:\n  %s\n%s", strings.Join(status.DescribePending(nodePathChecks(broken)), "\n  "), nodePathAdvice)
	}
	return err
}

func nodePathChecks(paths []nodepaths.Result) (checks []status.PendingCheck) {
	for _, p := range paths {
		checks = append(checks, status.PendingCheck{Kind: status.NodeCheck, Node: p.From, Detail: fmt.Sprintf("cannot reach %s at %s: %s", p.To, p.Address, p.Detail)})
	}
	return checks
}
