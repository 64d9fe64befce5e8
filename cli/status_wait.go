package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"k8s.io/client-go/tools/clientcmd"

	"github.com/kithnet/kith/cli/install"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/status"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/task"
)

const (
	defaultStatusWait = 5 * time.Minute
	// statusPollDelay spaces the polls of --wait, each of which queries every agent and lists all pods.
	statusPollDelay = 2 * time.Second
)

// waitForStatus polls until the cluster is healthy, nothing is pending, and every node has applied all changes from
// before the call. It prints the last status.
func (c console) waitForStatus(ctx context.Context, f *statusFlags, client *cluster.Client) error {
	timeout := defaultStatusWait
	if f.timeout != "" {
		var err error
		if timeout, err = clientcmd.ParseTimeout(f.timeout); err != nil || timeout <= 0 {
			return fmt.Errorf("--timeout %s: must be a positive duration such as 5m", f.timeout)
		}
	}
	for start, progress := time.Now(), output.NewProgress(c.err, timeout); ; {
		all, pending, err := pollStatus(ctx, f, client)
		if cluster.IsPermanent(cluster.PermanentIfRejected(err)) || err != nil && time.Since(start) > timeout {
			return err
		}
		client.Warn = func(string) {} // print each warning once
		if unchecked := cluster.UncheckedNodes(all.Nodes, start); len(pending) == 0 && len(unchecked) > 0 {
			client.RequestChecks(ctx, unchecked, start)
			pending = []string{describeUnchecked(unchecked)}
		}
		switch {
		case err != nil:
			pending = []string{err.Error()}
		case len(pending) == 0:
			return c.printStatus(f, all)
		case time.Since(start) > timeout:
			all.Healthy = false
			if err := c.printStatus(f, all); !errors.Is(err, exitError{code: exitNotReady}) {
				return err
			}
			return asExitFailure(fmt.Errorf("timed out after %s waiting for\n  %s", timeout, strings.Join(pending, "\n  ")))
		}
		progress.Waiting(pending...)
		if !task.Sleep(ctx, max(statusPollDelay, cluster.QueryPause(len(all.Nodes)))) {
			return asExitFailure(cluster.ErrInterrupted)
		}
	}
}

func describeUnchecked(nodes []cluster.NodeStatus) string {
	var names []string
	for _, n := range nodes {
		names = append(names, n.Node)
	}
	return "a check of the watches on " + output.Abbreviate(names)
}

// pollStatus returns the status, and lines that describe what --wait is still waiting for.
func pollStatus(ctx context.Context, f *statusFlags, client *cluster.Client) (all status.Cluster, pending []string, err error) {
	// Read the DaemonSet first: if its rollout is complete, the reports that follow are those of the updated agents.
	set, err := client.Locate(ctx)
	if err != nil {
		return all, nil, err
	}
	if all, err = f.readStatus(ctx, client, set); err != nil {
		return all, nil, err
	}
	var peers []string
	for _, n := range all.Nodes {
		peers = append(peers, n.Node)
	}
	pending = status.DescribePending(status.PendingChecks(all.Nodes, peers))
	if s := set.Status; install.Unfinished(set) {
		pending = append(pending, "an unfinished change: repeat its command, or run kith install --rollback")
	} else if len(f.nodes) == 0 && (s.ObservedGeneration < set.Generation || s.UpdatedNumberScheduled < s.DesiredNumberScheduled) {
		pending = append(pending, fmt.Sprintf("the rollout: %d of %d agents are up to date", s.UpdatedNumberScheduled, s.DesiredNumberScheduled))
	}
	if len(pending) == 0 && !all.Healthy {
		pending = []string{"a healthy status"}
		if len(all.Problems) > 0 && all.Problems[0].Severity != agentapi.SeverityWarning {
			pending = []string{"the end of the problem " + string(all.Problems[0].Code)}
		}
	}
	return all, pending, nil
}
