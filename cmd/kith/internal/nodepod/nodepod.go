// Package nodepod runs short-lived pods of Kith's image on given nodes, for `kith preflight`, `migrate` and
// `uninstall`.
//
// The pods need neither the scheduler nor an installation of Kith. They run in an existing namespace instead of a
// temporary one, because deleting a namespace can hang while the pod network is down. Runner.Clear deletes the pods,
// including any left over from a killed command.
package nodepod

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/internal/nodetask"
)

const (
	// Label marks the temporary pods. Its value is the name of the task.
	Label         = "kith.network/node-task"
	containerName = "task"
	// maxPodLifetime is the pods' activeDeadlineSeconds, which stops a pod that a killed command left behind.
	maxPodLifetime = time.Hour
	// deleteTimeout is how long Clear waits for the kubelets to stop the pods.
	deleteTimeout = time.Minute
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
}

// New returns a Runner for Kith's namespace, or for kube-system if that namespace does not exist. The timeout applies
// to each pod.
func New(ctx context.Context, k *cluster.Client, image Image, timeout time.Duration) (*Runner, error) {
	r := &Runner{client: k, image: image, namespace: k.Namespace, timeout: timeout}
	_, err := k.API.CoreV1().Namespaces().Get(ctx, r.namespace, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		r.namespace = metav1.NamespaceSystem
	} else if err != nil {
		return nil, cluster.RequestError("get", cluster.Namespaces, err)
	}
	return r, r.Clear(ctx)
}

// Clear deletes all temporary pods and waits until they are gone, even if ctx is canceled.
func (r *Runner) Clear(ctx context.Context) error {
	ctx, pods, selector := context.WithoutCancel(ctx), r.client.API.CoreV1().Pods(r.namespace), metav1.ListOptions{LabelSelector: Label}
	err := cluster.Poll(ctx, deleteTimeout, func() error {
		left, err := pods.List(ctx, selector)
		if err != nil || len(left.Items) == 0 {
			return cluster.PermanentIfRejected(err)
		}
		for _, p := range left.Items {
			options := metav1.DeleteOptions{}
			if p.Status.StartTime == nil {
				// The pod never started, so its kubelet may be down. Delete it immediately, because a graceful deletion
				// waits for the kubelet.
				options.GracePeriodSeconds = new(int64(0))
			} else if p.DeletionTimestamp != nil {
				continue
			}
			if err := pods.Delete(ctx, p.Name, options); err != nil && !apierrors.IsNotFound(err) {
				return cluster.PermanentIfRejected(err)
			}
		}
		return fmt.Errorf("pod %s has not stopped", left.Items[0].Name)
	})
	if err != nil {
		return fmt.Errorf("delete the temporary pods (kubectl -n %s delete pods -l %s): %w", r.namespace, Label, err)
	}
	return nil
}

// Run starts a task on a node and decodes its result. It returns the name of the pod.
func (r *Runner) Run(ctx context.Context, node string, task nodetask.Task, request nodetask.Request, result any) (string, error) {
	text, err := json.Marshal(request)
	if err != nil {
		return "", err
	}
	pod := r.newPod(node, string(task), "/kith-agent", "node", string(task))
	pod.Spec.HostNetwork = true
	pod.Spec.SecurityContext = &corev1.PodSecurityContext{RunAsUser: new(int64(0)), SELinuxOptions: &corev1.SELinuxOptions{Type: "spc_t"}}
	pod.Spec.Volumes = []corev1.Volume{{Name: "host", VolumeSource: corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: "/"}}}}
	c := &pod.Spec.Containers[0]
	c.Env = []corev1.EnvVar{{Name: nodetask.RequestVariable, Value: strings.ReplaceAll(string(text), "$", "$$")}}
	c.VolumeMounts = []corev1.VolumeMount{{Name: "host", MountPath: nodetask.HostRoot, MountPropagation: new(corev1.MountPropagationHostToContainer)}}
	if task == nodetask.Inspect {
		// The inspect pod is not privileged, so that it can access /dev/net/tun only if wireguard-go's container could.
		c.VolumeMounts[0].ReadOnly = true
		c.SecurityContext.Capabilities.Add = []corev1.Capability{"DAC_OVERRIDE", "NET_ADMIN", "SYS_CHROOT"}
	} else {
		c.SecurityContext = &corev1.SecurityContext{Privileged: new(true)}
	}
	if pod, err = r.start(ctx, pod); err != nil {
		return "", err
	}
	return pod.Name, cluster.Poll(ctx, r.timeout, func() error { return r.readResult(ctx, pod.Name, result) })
}

// Change runs a task that changes a node, and returns its notes.
func (r *Runner) Change(ctx context.Context, node string, task nodetask.Task, request nodetask.Request) ([]string, error) {
	var result nodetask.Result
	if _, err := r.Run(ctx, node, task, request, &result); err != nil {
		return nil, fmt.Errorf("run %s on node %s: %w", task, node, err)
	}
	return result.Notes, nil
}

// Probe tests whether the peers' ports are reachable from a node. pod is the name of that node's running
// nodetask.Inspect pod.
func (r *Runner) Probe(ctx context.Context, pod string, peers []nodetask.Peer) (paths []nodetask.Path, err error) {
	in, err := json.Marshal(peers)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	var out bytes.Buffer
	at := cluster.ContainerKey{Namespace: r.namespace, Pod: pod, Container: containerName}
	if err := r.client.ExecStream(ctx, at, []string{"/kith-agent", "node", string(nodetask.Probe)}, bytes.NewReader(in), &out); err != nil {
		return nil, fmt.Errorf("exec in pod %s: %w", pod, err)
	}
	return paths, json.Unmarshal(out.Bytes(), &paths)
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
	pods := r.client.API.CoreV1().Pods(r.namespace)
	err = cluster.Poll(ctx, r.timeout, func() error {
		// Do not cancel this request: an interrupted one could still create the pod after Clear has run.
		pod, err = pods.Create(context.WithoutCancel(ctx), template, metav1.CreateOptions{})
		if apierrors.IsForbidden(err) && strings.Contains(err.Error(), "looking up service account") {
			return err // retry: a new namespace gets its default service account within seconds
		}
		return cluster.PermanentIfRejected(err)
	})
	if err != nil {
		return nil, fmt.Errorf("create a pod in namespace %s: %w", r.namespace, err)
	}
	name, created := pod.Name, time.Now()
	return pod, cluster.Poll(ctx, r.timeout, func() error {
		current, err := pods.Get(ctx, name, metav1.GetOptions{})
		if err != nil {
			return cluster.PermanentIfRejected(err)
		}
		*pod = *current
		return checkStarted(pod, created)
	})
}

func checkStarted(pod *corev1.Pod, since time.Time) error {
	if statuses := pod.Status.ContainerStatuses; len(statuses) > 0 {
		w := statuses[0].State.Waiting
		if w == nil {
			return nil
		}
		err := fmt.Errorf("pod %s is waiting: %s", pod.Name, strings.TrimSuffix(w.Reason+": "+w.Message, ": "))
		if w.Reason == "ErrImagePull" && time.Since(since) > imagePullTimeout || w.Reason == "ImagePullBackOff" || w.Reason == "InvalidImageName" {
			return cluster.Permanent(err)
		}
		return err
	}
	if pod.Status.Phase == corev1.PodFailed {
		return cluster.Permanent(fmt.Errorf("pod %s failed: %s", pod.Name, pod.Status.Message))
	}
	return fmt.Errorf("the kubelet has not started pod %s", pod.Name)
}

// readResult decodes a task's termination message into result. For the inspect task, which keeps running, it decodes
// the line of JSON in the pod's log.
func (r *Runner) readResult(ctx context.Context, name string, result any) error {
	pods := r.client.API.CoreV1().Pods(r.namespace)
	pod, err := pods.Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return cluster.PermanentIfRejected(err)
	}
	for _, c := range pod.Status.ContainerStatuses {
		if t := c.State.Terminated; t != nil && t.ExitCode == 0 && t.Message != "" {
			return cluster.Permanent(json.Unmarshal([]byte(t.Message), result))
		} else if t != nil {
			return cluster.Permanent(fmt.Errorf("pod %s exited with code %d: %s", name, t.ExitCode, strings.ReplaceAll(strings.TrimSpace(t.Message), "\n", "; ")))
		}
	}
	if pod.Labels[Label] != string(nodetask.Inspect) {
		return fmt.Errorf("pod %s is still running", name)
	}
	log, err := pods.GetLogs(name, &corev1.PodLogOptions{Container: containerName, LimitBytes: new(int64(8 << 20))}).DoRaw(ctx)
	if apierrors.IsForbidden(err) {
		return cluster.Permanent(err)
	} else if err != nil {
		return fmt.Errorf("read the log of pod %s: %w", name, err)
	}
	for line := range bytes.Lines(log) {
		if bytes.HasPrefix(line, []byte("{")) && bytes.HasSuffix(line, []byte("\n")) {
			return cluster.Permanent(json.Unmarshal(line, result))
		}
	}
	return fmt.Errorf("pod %s has printed no result", name)
}
