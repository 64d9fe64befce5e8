package kube

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/kithnet/kith/overlay/claim"
)

const (
	// keyReplacedAnnotation marks a Node whose agent has replaced the published signing key, until the other nodes are
	// known to accept the new key. It is written together with the key, so that no restart can lose the fact.
	keyReplacedAnnotation = "kith.network/signing-key-replaced"
	// keyNotAcceptedReason is the only reason for which the admission policy kith-node permits NetworkUnavailable=True.
	keyNotAcceptedReason = "KithKeyNotAccepted"
)

// cachedSelf returns the local Node, or an empty Node if it is not cached.
func (n *Nodes) cachedSelf() *corev1.Node {
	object, _, _ := n.informer.GetStore().GetByKey(n.self)
	if node, ok := object.(*corev1.Node); ok {
		return node
	}
	return &corev1.Node{}
}

// KeyReplaced reports whether own, this node's signing key, replaces another key on the local Node, and ConfirmKey has
// not been called since. Other nodes may have pinned the earlier key.
func (n *Nodes) KeyReplaced(own claim.SigningKey) bool {
	node := n.cachedSelf()
	return hasOtherKey(node, own) || node.Annotations[keyReplacedAnnotation] != ""
}

func hasOtherKey(node *corev1.Node, own claim.SigningKey) bool {
	published := node.Annotations[claim.SigningKeyAnnotation]
	return published != "" && published != own.String()
}

// ConfirmKey records that the other nodes accept this node's signing key. It retries like Publish.
func (n *Nodes) ConfirmKey(ctx context.Context) error {
	return n.annotateWithRetry(ctx, map[string]string{keyReplacedAnnotation: ""})
}

// MarkKeyNotAccepted sets the local Node's condition NetworkUnavailable, so that the scheduler avoids the node.
// KeepNetworkReady clears the condition.
func (n *Nodes) MarkKeyNotAccepted(ctx context.Context, message string) error {
	if slices.ContainsFunc(n.cachedSelf().Status.Conditions, func(c corev1.NodeCondition) bool { return c.Reason == keyNotAcceptedReason }) {
		return nil
	}
	return n.setNetworkUnavailable(ctx, corev1.ConditionTrue, keyNotAcceptedReason, message)
}

func (n *Nodes) setNetworkUnavailable(ctx context.Context, status corev1.ConditionStatus, reason, message string) error {
	now := metav1.Now()
	condition := corev1.NodeCondition{
		Type: corev1.NodeNetworkUnavailable, Status: status, Reason: reason, Message: message, LastHeartbeatTime: now, LastTransitionTime: now,
	}
	patch := map[string]any{"status": map[string]any{"conditions": []corev1.NodeCondition{condition}}}
	if err := n.patchSelf(ctx, types.StrategicMergePatchType, patch, "status"); err != nil {
		return fmt.Errorf("set condition NetworkUnavailable of node %s: %w", n.self, err)
	}
	return nil
}
