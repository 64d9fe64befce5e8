package migrate

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
)

// taintKey is the key of the taint on the node that is being changed. Unlike a cordon, it also keeps DaemonSet pods
// away.
const taintKey = "kith.network/migrating"

// cordonedByKith is the taint's value if Kith cordoned the node. The taint has no value if the node was cordoned
// already. A taint that v0.2.0 stored has none either, and its node may be uncordoned.
const cordonedByKith = "cordoned"

func isMigrationTaint(t corev1.Taint) bool { return t.Key == taintKey }

func hasMigrationTaint(n corev1.Node) bool {
	return slices.ContainsFunc(n.Spec.Taints, isMigrationTaint)
}

func isCordonedByKith(n *corev1.Node) bool {
	return slices.ContainsFunc(n.Spec.Taints, func(t corev1.Taint) bool { return isMigrationTaint(t) && t.Value == cordonedByKith })
}

// cordon marks a node unschedulable, and gives it the migration taint with the effect. The taint alone would keep pods
// away, but operators such as Longhorn release their PodDisruptionBudgets only for a cordon.
func cordon(n *corev1.Node, effect corev1.TaintEffect) {
	taint := corev1.Taint{Key: taintKey, Effect: effect}
	if !n.Spec.Unschedulable || isCordonedByKith(n) {
		taint.Value = cordonedByKith
	}
	n.Spec.Unschedulable = true
	n.Spec.Taints = append(slices.DeleteFunc(n.Spec.Taints, isMigrationTaint), taint)
}

// uncordon removes the migration taint, and the cordon if Kith set it.
func uncordon(n *corev1.Node) {
	if isCordonedByKith(n) {
		n.Spec.Unschedulable = false
	}
	n.Spec.Taints = slices.DeleteFunc(n.Spec.Taints, isMigrationTaint)
}
