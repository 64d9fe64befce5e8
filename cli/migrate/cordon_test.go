package migrate

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
)

func TestOnlyKithsOwnCordonIsRemoved(t *testing.T) {
	other, earlier := corev1.Taint{Key: "dedicated"}, corev1.Taint{Key: taintKey, Effect: corev1.TaintEffectNoSchedule}
	for name, spec := range map[string]corev1.NodeSpec{
		"schedulable":                    {Taints: []corev1.Taint{other}},
		"cordoned":                       {Taints: []corev1.Taint{other}, Unschedulable: true},
		"tainted by v0.2.0":              {Taints: []corev1.Taint{earlier, other}},
		"cordoned and tainted by v0.2.0": {Taints: []corev1.Taint{earlier, other}, Unschedulable: true},
	} {
		n := &corev1.Node{Spec: spec}
		// Repeat the cordon, as a resumed command and a drain that weakens the taint do.
		for _, effect := range []corev1.TaintEffect{corev1.TaintEffectNoSchedule, corev1.TaintEffectPreferNoSchedule, corev1.TaintEffectNoSchedule} {
			if cordon(n, effect); !n.Spec.Unschedulable || len(n.Spec.Taints) != 2 || n.Spec.Taints[1].Effect != effect {
				t.Errorf("%s: got %+v, want a cordon and one more taint with the effect %s", name, n.Spec, effect)
			}
		}
		if uncordon(n); n.Spec.Unschedulable != spec.Unschedulable || len(n.Spec.Taints) != 1 || n.Spec.Taints[0] != other {
			t.Errorf("%s: got %+v, want the original cordon and only the other taint", name, n.Spec)
		}
	}
}
