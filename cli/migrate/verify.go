package migrate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cli/install"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/nodepod"
	"github.com/kithnet/kith/cli/status"
	"github.com/kithnet/kith/internal/problems"
)

func (m Migrator) checkAgentReady(ctx context.Context, node string) error {
	agents, err := m.Agents(ctx)
	if err != nil {
		return err
	}
	for _, a := range agents {
		if a.Node != node {
			continue
		}
		if a.Pod != nil && cluster.PodReady(a.Pod) {
			return nil
		}
		if s := m.AgentStatus(ctx, a); s.Report != nil {
			return fmt.Errorf("the agent is not ready: %q", s.Report.Reasons)
		} else if s.Error != "" {
			return errors.New(s.Error)
		}
	}
	return errors.New("the agent has not started")
}

func (m Migrator) checkNodeReady(ctx context.Context, node string) error {
	n, err := m.getNode(ctx, node)
	if err != nil {
		return cluster.Permanent(err)
	}
	return notReadyError(n)
}

func notReadyError(n *corev1.Node) error {
	for _, c := range n.Status.Conditions {
		if c.Type == corev1.NodeReady && c.Status != corev1.ConditionTrue {
			return fmt.Errorf("the Node is not ready: %q", c.Message)
		}
	}
	return nil
}

// checkMeshHealthy queries the agents of all reachable nodes, and returns the result of meshError.
func (m Migrator) checkMeshHealthy(ctx context.Context, node string) error {
	nodes, err := m.LinuxNodes(ctx)
	if err != nil {
		return err
	}
	reachable, unreachable := splitUnreachable(nodes)
	reports, err := m.Reports(ctx, cluster.Automatic, nodeNames(slices.DeleteFunc(reachable, func(n corev1.Node) bool { return !hasMigratedLabel(n) }))...)
	if err != nil {
		return err
	}
	return meshError(node, reports, nodeNames(unreachable))
}

// meshError returns the first error that `kith status` would report on or about a node, or an error if the node has no
// confirmed tunnel or no gossip with another node whose agent is ready. It ignores problems with the unreachable nodes.
// It also ignores errors that concern only protection, because stopping the migration would not correct those.
func meshError(node string, reports []cluster.NodeStatus, unreachable []string) error {
	for _, p := range status.New(reports).Problems {
		about, isNode := p.NodeName()
		if !problems.IsNetworkError(p.Problem) || isNode && slices.Contains(unreachable, about) {
			continue
		}
		if isNode && about == node || slices.Contains(p.Nodes, node) {
			return fmt.Errorf("%s: %s", p.Code, p)
		}
	}
	own := []cluster.NodeStatus{{Node: node, Error: "it was not queried"}}
	var peers []string
	for _, n := range reports {
		if n.Node == node {
			own[0] = n
		} else if n.Ready() {
			peers = append(peers, n.Node)
		}
	}
	if pending := status.PendingChecks(own, peers); len(pending) > 0 {
		return errors.New(strings.Join(status.DescribePending(pending), "; "))
	}
	return nil
}

// checkConnectivity tests pod connections between the given node and its connectivityPeers.
func (m Migrator) checkConnectivity(ctx context.Context, s install.Settings, node string) error {
	nodes, err := m.LinuxNodes(ctx)
	if err != nil {
		return err
	}
	peers := connectivityPeers(nodes)
	if len(peers) == 0 {
		return errors.New("no other node is ready to test connections with: repair one, or pass --skip-connectivity-check")
	}
	runner, err := nodepod.NewRunner(ctx, m.Client, s.Image, m.StepTimeout, m.Out)
	if err != nil {
		return err
	}
	return errors.Join(runner.Connect(ctx, node, peers), runner.DeletePods(ctx))
}

// connectivityPeers returns a ready node that uses Kith and one that uses the previous plugin, as far as there are any.
func connectivityPeers(nodes []corev1.Node) (peers []string) {
	for _, kind := range []func(corev1.Node) bool{isMigrated, usesPreviousPlugin} {
		if i := slices.IndexFunc(nodes, func(n corev1.Node) bool { return kind(n) && notReadyError(&n) == nil }); i >= 0 {
			peers = append(peers, nodes[i].Name)
		}
	}
	return peers
}
