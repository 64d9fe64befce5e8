// Package nodepod runs short-lived pods of Kith's image on given nodes, for `kith preflight`, `migrate` and
// `uninstall`.
//
// The pods need neither the scheduler nor an installation of Kith. They run in an existing namespace instead of a
// temporary one, because deleting a namespace can hang while the pod network is down. Runner.DeletePods deletes the
// pods, including any left over from a killed command. An unreachable node delays neither the other nodes nor
// DeletePods.
package nodepod

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
)

const (
	// Label marks the temporary pods. Its value is the name of the task.
	Label         = cluster.NodeTaskLabel
	containerName = "task"
	// maxPodLifetime is the pods' activeDeadlineSeconds, which stops a pod that a killed command left behind.
	maxPodLifetime = time.Hour
	// imagePullTimeout is how long a kubelet may retry a failed image pull.
	imagePullTimeout = 30 * time.Second
)

// Image is Kith's image, and the Secrets in Kith's namespace that nodes need to pull it.
type Image struct {
	Name        string
	PullSecrets []string
}

// Runner creates and deletes the temporary pods.
type Runner struct {
	client    *cluster.Client
	image     Image
	namespace string
	timeout   time.Duration
	progress  progressPrinter
}

// NewRunner returns a Runner for Kith's namespace, or for kube-system if that namespace does not exist. The
// timeout applies to each pod. During a long wait, the Runner tells out what it is waiting for.
func NewRunner(ctx context.Context, client *cluster.Client, image Image, timeout time.Duration, out io.Writer) (*Runner, error) {
	r := &Runner{client: client, image: image, namespace: client.Namespace, timeout: timeout, progress: progressPrinter{out: out}}
	_, err := client.API.CoreV1().Namespaces().Get(ctx, r.namespace, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		r.namespace = metav1.NamespaceSystem
	} else if err != nil {
		return nil, cluster.RequestError("get", cluster.Namespaces, err)
	}
	return r, r.DeletePods(ctx)
}

func (r *Runner) newPod(node, task string, command ...string) *corev1.Pod {
	pod := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{GenerateName: "kith-" + task + "-", Labels: map[string]string{Label: task}},
		Spec: corev1.PodSpec{
			NodeName: node, RestartPolicy: corev1.RestartPolicyNever, DNSPolicy: corev1.DNSDefault,
			Tolerations:                  []corev1.Toleration{{Operator: corev1.TolerationOpExists}},
			AutomountServiceAccountToken: new(false), EnableServiceLinks: new(false),
			TerminationGracePeriodSeconds: new(int64(2)), ActiveDeadlineSeconds: new(int64(maxPodLifetime.Seconds())),
			Containers: []corev1.Container{{
				Name: containerName, Image: r.image.Name, ImagePullPolicy: corev1.PullIfNotPresent, Command: command,
				TerminationMessagePolicy: corev1.TerminationMessageFallbackToLogsOnError,
				SecurityContext: &corev1.SecurityContext{
					AllowPrivilegeEscalation: new(false), ReadOnlyRootFilesystem: new(true), Capabilities: &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}},
				},
			}},
		},
	}
	for _, name := range r.image.PullSecrets {
		pod.Spec.ImagePullSecrets = append(pod.Spec.ImagePullSecrets, corev1.LocalObjectReference{Name: name})
	}
	return pod
}

// start creates a pod and waits until its container has started.
func (r *Runner) start(ctx context.Context, template *corev1.Pod) (pod *corev1.Pod, err error) {
	if err := r.checkReachable(ctx, template.Spec.NodeName); err != nil {
		return nil, err
	}
	pods := r.client.API.CoreV1().Pods(r.namespace)
	err = cluster.Poll(ctx, r.timeout, func() error {
		// Do not cancel this request: an interrupted one could still create the pod after DeletePods has run.
		pod, err = pods.Create(context.WithoutCancel(ctx), template, metav1.CreateOptions{})
		if apierrors.IsForbidden(err) && strings.Contains(err.Error(), "looking up service account") {
			return err // retry: a new namespace gets its default service account within seconds
		}
		return cluster.PermanentIfRejected(err)
	})
	if err != nil {
		return nil, fmt.Errorf("create a pod in namespace %s: %w", r.namespace, err)
	}
	created := time.Now()
	return pod, r.await(ctx, pod, func() error { return checkStarted(pod, time.Since(created), min(kubeletTimeout, r.timeout)) })
}

// await keeps pod up to date until check succeeds or fails permanently, or the pod's node becomes unreachable.
func (r *Runner) await(ctx context.Context, pod *corev1.Pod, check func() error) error {
	start := time.Now()
	nodeChecked := start
	return cluster.Poll(ctx, r.timeout, func() error {
		current, err := r.client.API.CoreV1().Pods(r.namespace).Get(ctx, pod.Name, metav1.GetOptions{})
		if err = cluster.PermanentIfRejected(err); err == nil {
			*pod = *current
			err = check()
		}
		if err == nil {
			return nil
		}
		if time.Since(nodeChecked) > nodeCheckInterval {
			nodeChecked = time.Now()
			if err := r.checkReachable(ctx, pod.Spec.NodeName); err != nil {
				return cluster.Permanent(err)
			}
		}
		r.progress.waiting(pod.Spec.NodeName, start, err)
		return err
	})
}

// ErrPrivateMounts means that the container runtime refuses the mount propagation that Kith's pods need.
var ErrPrivateMounts = errors.New(`the node's root mount is private, but Kith's pods need mount propagation ("mount --make-rshared /")`)

// checkStarted returns nil if the container of a pod of the given age has started. A kubelet that has not reported the
// pod within reportTimeout counts as unreachable. The errors omit the pod's name, so that nodes can be grouped by them.
func checkStarted(pod *corev1.Pod, age, reportTimeout time.Duration) error {
	if statuses := pod.Status.ContainerStatuses; len(statuses) > 0 {
		w := statuses[0].State.Waiting
		if w == nil {
			return nil
		}
		err := fmt.Errorf("the pod is waiting: %s", strings.TrimSuffix(w.Reason+": "+w.Message, ": "))
		switch {
		case strings.Contains(w.Message, "not a shared or slave mount"):
			return cluster.Permanent(ErrPrivateMounts)
		case w.Reason == "ErrImagePull" && age > imagePullTimeout || w.Reason == "ImagePullBackOff":
			return cluster.Permanent(fmt.Errorf("%w: %s: %s", cluster.ErrImageMissing, w.Reason, w.Message))
		case w.Reason == "InvalidImageName":
			return cluster.Permanent(err)
		}
		return err
	}
	switch {
	case pod.Status.Phase == corev1.PodFailed:
		return cluster.Permanent(fmt.Errorf("the pod failed: %s", pod.Status.Message))
	case age >= reportTimeout:
		return cluster.Permanent(fmt.Errorf("%w: its kubelet has not started a pod within %s", ErrNodeUnreachable, reportTimeout))
	}
	return errors.New("the kubelet has not started the pod")
}
