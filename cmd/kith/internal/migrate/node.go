package migrate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/cmd/kith/internal/install"
	"github.com/kithnet/kith/cmd/kith/internal/nodepod"
	"github.com/kithnet/kith/cmd/kith/internal/status"
	"github.com/kithnet/kith/internal/nodetask"
	overlaykube "github.com/kithnet/kith/overlay/kube"
)

// step is one idempotent change to a node.
type step struct {
	description string
	run         func() error
}

// changeNode taints and drains a node, runs the steps, and checks connectivity. The taint stays if anything fails.
func (m Migrator) changeNode(ctx context.Context, s install.Settings, node string, steps ...step) error {
	untaint := func(n *corev1.Node) {
		n.Spec.Taints = slices.DeleteFunc(n.Spec.Taints, func(t corev1.Taint) bool { return t.Key == Taint })
	}
	drain := step{"evicting its pods", func() error {
		err := m.editNodeWithRetry(ctx, node, func(n *corev1.Node) {
			untaint(n)
			n.Spec.Taints = append(n.Spec.Taints, corev1.Taint{Key: Taint, Effect: corev1.TaintEffectNoSchedule})
		})
		if err != nil {
			return err
		}
		return m.drain(ctx, node, m.evict)
	}}
	if steps = slices.Insert(steps, 0, drain); !m.SkipConnectivity {
		steps = append(steps, step{"checking connections to and from other nodes", func() error { return m.checkConnectivity(ctx, s, node) }})
	}
	for _, step := range steps {
		m.Printf("  %s", step.description)
		if err := step.run(); err != nil {
			return err
		}
	}
	if err := m.editNodeWithRetry(ctx, node, untaint); err != nil {
		return err
	}
	m.Printf("  done")
	return nil
}

func (m Migrator) moveToKith(ctx context.Context, s install.Settings, n corev1.Node) error {
	detach := func() error {
		return m.RunOnNodes(ctx, s, nodetask.DetachPrevious, nodetask.Request{PodCIDRs: overlaykube.Node(&n).Requested}, n)
	}
	return m.changeNode(ctx, s, n.Name,
		step{"removing the previous plugin's pod interfaces", detach},
		step{"starting the agent", func() error {
			if err := m.editNodeWithRetry(ctx, n.Name, func(n *corev1.Node) { n.Labels[install.MigratedLabel] = "true" }); err != nil {
				return err
			}
			if err := cluster.Poll(ctx, m.Wait, func() error { return m.checkAgentReady(ctx, n.Name) }); err != nil {
				return err
			}
			// Pods that tolerate the taint may have been recreated before the agent started. The previous plugin has
			// then set up their network, so they must be deleted again.
			pods, err := m.podsToMove(ctx, n.Name)
			if err != nil || len(pods) == 0 {
				return err
			}
			if err := m.drain(ctx, n.Name, m.deletePod); err != nil {
				return err
			}
			return detach()
		}},
		step{"checking the mesh", func() error {
			return cluster.Poll(ctx, m.Wait, func() error { return m.checkMeshHealthy(ctx, n.Name) })
		}},
	)
}

func (m Migrator) moveToPreviousPlugin(ctx context.Context, admin *cluster.Client, n corev1.Node) error {
	s := m.Current.Settings
	return m.changeNode(ctx, s, n.Name,
		step{"stopping the agent", func() error {
			if err := m.editNodeWithRetry(ctx, n.Name, func(n *corev1.Node) { delete(n.Labels, install.MigratedLabel) }); err != nil {
				return err
			}
			if err := m.WaitPodsDeleted(ctx, n.Name, install.DaemonSets()...); err != nil {
				return err
			}
			return m.Retry(ctx, func() error { return install.RemoveNodeMarkers(ctx, admin, n.Name) })
		}},
		step{"removing Kith from the node", func() error {
			// Keep the node's signing key. The other agents trust only that key for this node, so the node needs it if
			// it is migrated again.
			if err := m.RunOnNodes(ctx, s, nodetask.Cleanup, nodetask.Request{KeepState: true}, n); err != nil {
				return err
			}
			// delete the pods that were recreated despite the taint, and have now lost their network
			return m.drain(ctx, n.Name, m.deletePod)
		}},
	)
}

func (m Migrator) editNodeWithRetry(ctx context.Context, name string, change func(*corev1.Node)) error {
	return m.Retry(ctx, func() error { return m.EditNode(ctx, name, change) })
}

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

// checkMeshHealthy returns the first error that `kith status` would report about the node, or an error if another node
// has no tunnel to it.
func (m Migrator) checkMeshHealthy(ctx context.Context, node string) error {
	all, err := m.Status(ctx)
	if err != nil {
		return err
	}
	for _, p := range status.New(all, time.Now()).Problems {
		if p.Severity == agentapi.SeverityError && (p.Object == "node "+node || slices.Contains(p.Nodes, node)) {
			return fmt.Errorf("%s: %s", p.Code, p)
		}
	}
	for _, n := range all {
		if n.Node != node && n.Report != nil && !slices.ContainsFunc(n.Report.Peers, func(p agentapi.Peer) bool { return p.Node == node }) {
			return fmt.Errorf("node %s has no tunnel to it", n.Node)
		}
	}
	return nil
}

// checkConnectivity tests pod connections between the given node and two others: one that uses Kith, and one that uses
// the previous plugin.
func (m Migrator) checkConnectivity(ctx context.Context, s install.Settings, node string) error {
	nodes, err := m.LinuxNodes(ctx)
	if err != nil {
		return err
	}
	var peers []string
	for _, kind := range []func(corev1.Node) bool{isMigrated, usesPreviousPlugin} {
		if i := slices.IndexFunc(nodes, kind); i >= 0 {
			peers = append(peers, nodes[i].Name)
		}
	}
	runner, err := nodepod.New(ctx, m.Client, s.Image, m.Wait)
	if err != nil {
		return err
	}
	return errors.Join(runner.Connect(ctx, node, peers), runner.Clear(ctx))
}
