package testcmd

import (
	"context"
	"fmt"
	"time"

	"github.com/kithnet/kith/cli/connectivity"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/nodepaths"
	"github.com/kithnet/kith/internal/phrase"
)

// checkNodePaths connects the nodes to each other. It repeats a failed check until the timeout.
func checkNodePaths(ctx context.Context, client *cluster.Client, nodes []string, timeout time.Duration) (connectivity.Result, error) {
	for deadline := time.Now().Add(timeout); ; time.Sleep(time.Second) {
		paths, err := nodepaths.Connect(ctx, client, nodepaths.Selection{Nodes: nodes})
		if r := nodePathsResult(paths); err != nil || r.Outcome != connectivity.Failed || time.Now().After(deadline) {
			return r, err
		}
	}
}

func nodePathsResult(paths []nodepaths.Result) connectivity.Result {
	r := connectivity.Result{Check: connectivity.Nodes, Title: "node → node over TCP", Outcome: connectivity.Passed}
	failed, responses := nodepaths.Broken(paths), 0
	for _, p := range paths {
		if p.Response == nodepaths.Untested {
			failed = append(failed, p)
		} else if p.Response != nodepaths.Blocked {
			responses++
		}
	}
	for _, p := range failed {
		r.Failures = append(r.Failures, connectivity.Failure{From: p.From, To: p.To, Address: p.Address.String(), Observed: p.Detail})
	}
	switch r.Summary = phrase.Count(len(paths), "connection"); {
	case len(failed) > 0:
		r.Outcome, r.Summary = connectivity.Failed, fmt.Sprintf("%d of %s failed", len(failed), r.Summary)
		r.NextCommand = fmt.Sprintf("kith why node/%s '%s'", failed[0].From, failed[0].Address)
	case len(paths) == 0:
		r.Outcome, r.Summary = connectivity.NotRun, "no two nodes have a ready agent and an InternalIP"
	case responses == 0:
		r.Outcome, r.Summary = connectivity.NotRun, "all tested ports are filtered"
	case responses < len(paths):
		r.Summary = fmt.Sprintf("%d of %s; the other ports are filtered", responses, r.Summary)
	}
	return r
}
