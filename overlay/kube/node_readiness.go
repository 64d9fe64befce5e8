package kube

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/kithnet/kith/internal/task"
)

// notReadyTaint keeps pods off a node until its agent removes the taint. The kubelet or an autoscaler sets it on new
// nodes.
const notReadyTaint = "kith.network/agent-not-ready"

// KeepNetworkReady marks the local Node's network as ready whenever reasons returns no reason to wait. It sets the
// NetworkUnavailable condition to False and removes notReadyTaint. It marks the Node again if the Node is recreated, or
// if another controller reverts the change, as cloud route controllers do. The caller signals on changed when the
// result of reasons may have changed.
func (n *Nodes) KeepNetworkReady(ctx context.Context, reasons func() []string, changed <-chan struct{}) error {
	selfChanged := n.selfChanged.Subscribe()
	backoff, lastErr := task.Backoff{Initial: 2 * minRetryDelay, Max: maxRetryDelay}, ""
	for {
		if n.isMarkedReady() || len(reasons()) > 0 {
			select {
			case <-ctx.Done():
				return nil
			case <-changed:
			case <-selfChanged:
			}
			continue
		}
		delay := minRetryDelay
		if err := n.markReady(ctx); err == nil {
			backoff.Reset()
			lastErr = ""
		} else {
			if ctx.Err() == nil && err.Error() != lastErr {
				n.log.Warn("failed to mark the Node's network as available; retrying", "node", n.self, "error", err)
			}
			delay, lastErr = backoff.Next(), err.Error()
		}
		// Back off after a failure. After a success, the delay lets the informer observe the update.
		if !task.Sleep(ctx, delay) {
			return nil
		}
	}
}

// isMarkedReady reports whether the cached local Node needs no update. It also returns true if the Node is not cached.
func (n *Nodes) isMarkedReady() bool {
	object, exists, err := n.informer.GetStore().GetByKey(n.self)
	node, ok := object.(*corev1.Node)
	return err != nil || !exists || !ok || networkAvailable(node) && !slices.ContainsFunc(node.Spec.Taints, isNotReadyTaint)
}

func isNotReadyTaint(t corev1.Taint) bool { return t.Key == notReadyTaint }

func isNetworkCondition(c corev1.NodeCondition) bool { return c.Type == corev1.NodeNetworkUnavailable }

func networkAvailable(node *corev1.Node) bool {
	return slices.ContainsFunc(node.Status.Conditions, func(c corev1.NodeCondition) bool {
		return isNetworkCondition(c) && c.Status == corev1.ConditionFalse
	})
}

// markReady fetches the local Node, and as needed sets NetworkUnavailable to False and removes notReadyTaint. It sets
// the condition first, so that a client that sees the taint disappear finds the network available.
func (n *Nodes) markReady(ctx context.Context) error {
	node, err := n.client.CoreV1().Nodes().Get(ctx, n.self, metav1.GetOptions{})
	if err != nil {
		return fmt.Errorf("get node %s: %w", n.self, err)
	}
	if !networkAvailable(node) {
		if err := n.setNetworkUnavailable(ctx, corev1.ConditionFalse, "KithEnforces", "Kith enforces policies on this node and serves its pods"); err != nil {
			return err
		}
	}
	if !slices.ContainsFunc(node.Spec.Taints, isNotReadyTaint) {
		return nil
	}
	// Taints can be patched only as a whole list. The "test" operation makes the patch fail if another client has
	// changed the list in the meantime, so that a concurrently added taint is not lost.
	patch := []map[string]any{
		{"op": "test", "path": "/spec/taints", "value": node.Spec.Taints},
		{"op": "replace", "path": "/spec/taints", "value": slices.DeleteFunc(slices.Clone(node.Spec.Taints), isNotReadyTaint)},
	}
	if err := n.patchSelf(ctx, types.JSONPatchType, patch); err != nil {
		return fmt.Errorf("remove taint %s from node %s: %w", notReadyTaint, n.self, err)
	}
	n.log.Info("removed the startup taint; pods can be scheduled", "node", n.self, "taint", notReadyTaint)
	return nil
}

func (n *Nodes) patchSelf(ctx context.Context, kind types.PatchType, patch any, subresources ...string) error {
	text, err := json.Marshal(patch)
	if err != nil {
		return fmt.Errorf("encode patch: %w", err)
	}
	_, err = n.client.CoreV1().Nodes().Patch(ctx, n.self, kind, text, metav1.PatchOptions{}, subresources...)
	return err
}
