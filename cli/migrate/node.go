package migrate

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/install"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/nodetask"
	overlaykube "github.com/kithnet/kith/overlay/kube"
)

// step is one idempotent change to a node.
type step struct {
	description string
	run         func() error
}

// nodeMover moves one node to Kith or to the previous plugin.
type nodeMover func(context.Context, corev1.Node) error

// moveNodes moves the nodes one at a time, and stops at the first failure. It skips the nodes that are unreachable when
// their turn comes, and then returns an error that names them. A node that becomes unreachable during its move is a
// failure, because the move may be the cause.
func (m Migrator) moveNodes(ctx context.Context, nodes []corev1.Node, move nodeMover) error {
	var skipped []corev1.Node
	for i, planned := range nodes {
		m.Printf("Node %s (%d of %d):", planned.Name, i+1, len(nodes))
		n, err := m.getNode(ctx, planned.Name)
		switch {
		case apierrors.IsNotFound(err):
			m.Printf("  skipped, because its Node has been deleted")
			continue
		case err == nil && cluster.NodeUnreachable(n):
			m.Printf("  skipped, because it is unreachable")
			skipped = append(skipped, *n)
			continue
		case err == nil:
			err = m.whileReachable(ctx, n.Name, func(ctx context.Context) error { return move(ctx, *n) })
		}
		if err != nil {
			return fmt.Errorf("node %s: %w", planned.Name, err)
		}
	}
	if len(skipped) > 0 {
		return unreachableError(skipped)
	}
	return nil
}

// changeNode cordons and drains a node, runs the steps, and verifies the node. If anything fails, the node stays
// cordoned and tainted.
func (m Migrator) changeNode(ctx context.Context, s install.Settings, node string, steps ...step) error {
	m.Printf("  cordoning it")
	if err := m.cordonNode(ctx, node, corev1.TaintEffectNoSchedule); err != nil {
		return err
	}
	steps = slices.Concat(
		[]step{{"evicting its pods", func() error { return m.drain(ctx, node, m.evict) }}},
		steps,
		[]step{{"checking that the Node is ready", func() error { return m.waitUntil(ctx, func() error { return m.checkNodeReady(ctx, node) }) }}},
	)
	if !m.SkipConnectivity {
		steps = append(steps, step{"checking connections to and from other nodes", func() error { return m.checkConnectivity(ctx, s, node) }})
	}
	for _, step := range steps {
		m.Printf("  %s", step.description)
		if err := step.run(); err != nil {
			m.Printf("  stopped: the node stays cordoned until a migration or a rollback completes it")
			return err
		}
	}
	staysCordoned := false
	if err := m.editNodeWithRetry(ctx, node, func(n *corev1.Node) { uncordon(n); staysCordoned = n.Spec.Unschedulable }); err != nil {
		return err
	}
	if staysCordoned {
		m.Printf("  done; the node stays cordoned, because it was cordoned before")
	} else {
		m.Printf("  done")
	}
	return nil
}

func (m Migrator) moveToKith(ctx context.Context, s install.Settings, n corev1.Node) error {
	detach := func() error {
		return m.RunOnNodes(ctx, s, nodetask.DetachPrevious, nodetask.Request{PodCIDRs: overlaykube.ToMeshNode(&n).RequestedPodCIDRs}, n)
	}
	return m.changeNode(ctx, s, n.Name,
		step{"removing the previous plugin's pod interfaces", detach},
		step{"starting the agent", func() error {
			if err := m.editNodeWithRetry(ctx, n.Name, func(n *corev1.Node) { n.Labels[install.MigratedLabel] = "true" }); err != nil {
				return err
			}
			if err := m.waitUntil(ctx, func() error { return m.checkAgentReady(ctx, n.Name) }); err != nil {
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
			return m.waitUntil(ctx, func() error { return m.checkMeshHealthy(ctx, n.Name) })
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

func (m Migrator) cordonNode(ctx context.Context, name string, effect corev1.TaintEffect) error {
	return m.editNodeWithRetry(ctx, name, func(n *corev1.Node) { cordon(n, effect) })
}

func (m Migrator) getNode(ctx context.Context, name string) (n *corev1.Node, err error) {
	err = m.Retry(ctx, func() error {
		n, err = m.API.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
		return err
	})
	return n, err
}
