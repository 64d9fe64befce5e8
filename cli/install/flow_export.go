package install

import (
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/deploy"
)

// addFlowExport adds the container and the volume that flows.export needs to the agent's pod.
func addFlowExport(pod *corev1.PodSpec) error {
	var patch appsv1.DaemonSet
	if err := yaml.Unmarshal([]byte(deploy.FlowExport()), &patch); err != nil {
		return fmt.Errorf("read the embedded patch for flows.export: %w", err)
	}
	for _, added := range patch.Spec.Template.Spec.Containers {
		if i := slices.IndexFunc(pod.Containers, func(c corev1.Container) bool { return c.Name == added.Name }); i >= 0 {
			pod.Containers[i].VolumeMounts = append(pod.Containers[i].VolumeMounts, added.VolumeMounts...)
		} else {
			pod.Containers = append(pod.Containers, added)
		}
	}
	pod.Volumes = append(pod.Volumes, patch.Spec.Template.Spec.Volumes...)
	return nil
}
