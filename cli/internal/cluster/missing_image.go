package cluster

import (
	"errors"
	"slices"

	corev1 "k8s.io/api/core/v1"
)

// ErrImageMissing means that a node has not imported the image, and that its kubelet has failed to pull it.
var ErrImageMissing = errors.New("the image is not on the node, and cannot be pulled")

// MissingImageRemedy is the advice for ErrImageMissing.
const MissingImageRemedy = "Import the image's archive on each node that lacks it, and pin it (docs/install/images.md). " +
	"The node must have it in containerd's namespace k8s.io, under the same tag or digest. " +
	"With a registry, check --image and --image-pull-secret."

// LacksImage reports whether one of a pod's containers waits after a failed image pull.
func LacksImage(pod *corev1.Pod) bool {
	return slices.ContainsFunc(slices.Concat(pod.Status.InitContainerStatuses, pod.Status.ContainerStatuses), func(c corev1.ContainerStatus) bool {
		w := c.State.Waiting
		return w != nil && (w.Reason == "ErrImagePull" || w.Reason == "ImagePullBackOff")
	})
}
