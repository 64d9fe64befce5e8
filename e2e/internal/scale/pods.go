package scale

import (
	"context"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/rand"
)

// runningPod is a pod for which the benchmark acts as controller, scheduler and kubelet.
type runningPod struct {
	pod     *corev1.Pod
	node    int
	address string
	addTime time.Duration // of the CNI ADD, on a node with a real agent
}

// startPod creates and binds a pod, and writes its status three times, as a kubelet would. On a node with a real agent,
// it also runs CNI ADD.
func (b *bench) startPod(ctx context.Context, w workload, node int) (*runningPod, error) {
	pods := b.client.CoreV1().Pods(w.namespace)
	pod, err := pods.Create(ctx, newPod(w, rand.String(8)), metav1.CreateOptions{FieldManager: "kube-controller-manager"})
	if err != nil {
		return nil, fmt.Errorf("create pod: %w", err)
	}
	binding := &corev1.Binding{ObjectMeta: metav1.ObjectMeta{Name: pod.Name}, Target: corev1.ObjectReference{Kind: "Node", Name: nodeName(node)}}
	if err := pods.Bind(ctx, binding, metav1.CreateOptions{}); err != nil {
		return nil, fmt.Errorf("bind pod %s: %w", pod.Name, err)
	}
	p := &runningPod{pod: pod, node: node}
	if err := b.updatePodStatus(ctx, p, stageCreating); err != nil {
		return nil, err
	}
	if p.address = podIP(node, int(b.Pods)); node < b.Agents {
		if err := b.agents[node].attachPod(ctx, p); err != nil {
			return nil, err
		}
	}
	if err := b.updatePodStatus(ctx, p, stageStarted); err != nil {
		return nil, err
	}
	return p, b.updatePodStatus(ctx, p, stageReady)
}

// stopPod deletes a pod gracefully, and writes the two status updates that a kubelet would.
func (b *bench) stopPod(ctx context.Context, p *runningPod) error {
	pods := b.client.CoreV1().Pods(p.pod.Namespace)
	if err := pods.Delete(ctx, p.pod.Name, metav1.DeleteOptions{}); err != nil {
		return fmt.Errorf("delete pod %s: %w", p.pod.Name, err)
	}
	if err := b.updatePodStatus(ctx, p, stageStopping); err != nil {
		return err
	}
	if p.node < b.Agents {
		if err := b.agents[p.node].detachPod(ctx, p.pod); err != nil {
			return err
		}
	}
	if err := b.updatePodStatus(ctx, p, stageFinished); err != nil {
		return err
	}
	return pods.Delete(ctx, p.pod.Name, *metav1.NewDeleteOptions(0))
}

func (b *bench) updatePodStatus(ctx context.Context, p *runningPod, stage podStage) error {
	pods := b.client.CoreV1().Pods(p.pod.Namespace)
	pod, err := pods.Get(ctx, p.pod.Name, metav1.GetOptions{})
	if err == nil {
		setStatus(pod, stage, b.nodeIP(p.node), p.address)
		pod, err = pods.UpdateStatus(ctx, pod, metav1.UpdateOptions{FieldManager: "kubelet"})
	}
	if err != nil {
		return fmt.Errorf("update the status of pod %s: %w", p.pod.Name, err)
	}
	p.pod = pod
	return nil
}
