package nodepod

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/nodetask"
)

// Run runs a task on a node and decodes its result. It returns the name of the pod. If the node is or becomes
// unreachable, Run fails without waiting for the timeout, with an error that wraps ErrNodeUnreachable.
func (r *Runner) Run(ctx context.Context, node string, task nodetask.Task, request nodetask.Request, result any) (string, error) {
	pod, err := r.startTask(ctx, node, task, request)
	if err != nil {
		return "", err
	}
	return pod.Name, r.await(ctx, pod, func() error {
		if t := terminationOf(pod); t != nil && t.ExitCode == 0 {
			return cluster.Permanent(nodetask.DecodeMessage(t.Message, result))
		} else if t != nil {
			return cluster.Permanent(exitError(t))
		}
		return fmt.Errorf("the task %s is still running", task)
	})
}

// ChangeNode runs a task that changes a node, and returns its notes.
func (r *Runner) ChangeNode(ctx context.Context, node string, task nodetask.Task, request nodetask.Request) ([]string, error) {
	var result nodetask.Result
	if _, err := r.Run(ctx, node, task, request, &result); err != nil {
		return nil, fmt.Errorf("run %s on node %s: %w", task, node, err)
	}
	return result.Notes, nil
}

// StartResponder makes a node respond to probes on the given ports until DeletePods, and returns the name of the pod.
func (r *Runner) StartResponder(ctx context.Context, node string, ports []nodetask.Port) (string, error) {
	pod, err := r.startTask(ctx, node, nodetask.Respond, nodetask.Request{Ports: ports})
	if err != nil {
		return "", err
	}
	return pod.Name, nil
}

// CheckRunning returns an error if the named pod has stopped, or its node has become unreachable.
func (r *Runner) CheckRunning(ctx context.Context, name string) error {
	return cluster.Poll(ctx, r.timeout, func() error {
		pod, err := r.client.API.CoreV1().Pods(r.namespace).Get(ctx, name, metav1.GetOptions{})
		if err != nil {
			return cluster.PermanentIfRejected(err)
		}
		if t := terminationOf(pod); t != nil {
			return cluster.Permanent(exitError(t))
		}
		return cluster.Permanent(r.checkReachable(ctx, pod.Spec.NodeName))
	})
}

func (r *Runner) startTask(ctx context.Context, node string, task nodetask.Task, request nodetask.Request) (*corev1.Pod, error) {
	text, err := json.Marshal(request)
	if err != nil {
		return nil, err
	}
	pod := r.newPod(node, string(task), "/kith-agent", "node", string(task))
	pod.Spec.HostNetwork = true
	pod.Spec.SecurityContext = &corev1.PodSecurityContext{RunAsUser: new(int64(0)), SELinuxOptions: &corev1.SELinuxOptions{Type: "spc_t"}}
	pod.Spec.Volumes = []corev1.Volume{{Name: "host", VolumeSource: corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: "/"}}}}
	c := &pod.Spec.Containers[0]
	c.Env = []corev1.EnvVar{{Name: nodetask.RequestVariable, Value: strings.ReplaceAll(string(text), "$", "$$")}}
	c.VolumeMounts = []corev1.VolumeMount{{Name: "host", MountPath: nodetask.HostRoot, MountPropagation: new(corev1.MountPropagationHostToContainer)}}
	switch task {
	case nodetask.GatherFacts, nodetask.Respond, nodetask.ProbePeers:
		// These pods are not privileged, so that they can access /dev/net/tun only if wireguard-go's container could.
		c.VolumeMounts[0].ReadOnly = true
		c.SecurityContext.Capabilities.Add = []corev1.Capability{"DAC_OVERRIDE", "NET_ADMIN", "NET_BIND_SERVICE", "SYS_CHROOT"}
	default:
		c.SecurityContext = &corev1.SecurityContext{Privileged: new(true)}
	}
	return r.start(ctx, pod)
}

// terminationOf returns nil until the task's container has exited.
func terminationOf(pod *corev1.Pod) *corev1.ContainerStateTerminated {
	for _, c := range pod.Status.ContainerStatuses {
		if c.Name == containerName {
			return c.State.Terminated
		}
	}
	return nil
}

func exitError(t *corev1.ContainerStateTerminated) error {
	message := strings.ReplaceAll(strings.TrimSpace(t.Message), "\n", "; ")
	return fmt.Errorf("the pod exited with code %d: %s", t.ExitCode, message)
}
