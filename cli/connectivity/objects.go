package connectivity

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/kithnet/kith/internal/echo"
)

const (
	// roleLabel distinguishes the open pods, which no policy selects, from the closed pods, which the test policy
	// isolates.
	roleLabel  = "kith.network/side"
	roleOpen   = "open"
	roleClosed = "closed"

	// Container is the name of the test pods' only container.
	Container          = "echo"
	serviceAccountName = "kith-test"
	// localServiceName is the name of the Service that forwards only to pods on the client's node.
	localServiceName = "near"

	// podStartTimeout is the least time that the test waits for its pods to start. maxPodLifetime is the pods'
	// activeDeadlineSeconds, which stops them if the CLI is killed before it can delete them.
	podStartTimeout = 2 * time.Minute
	maxPodLifetime  = 15 * time.Minute
)

func ptr[T any](v T) *T { return &v }

// newServiceAccount returns the test pods' ServiceAccount. Using the namespace's default ServiceAccount would mean
// waiting a second or two for Kubernetes to create it.
func newServiceAccount() *corev1.ServiceAccount {
	return &corev1.ServiceAccount{ObjectMeta: metav1.ObjectMeta{Name: serviceAccountName}, AutomountServiceAccountToken: ptr(false)}
}

func newNodePortService() *corev1.Service {
	s := newLocalService()
	s.Name = serviceName
	s.Spec.Type = corev1.ServiceTypeNodePort
	s.Spec.InternalTrafficPolicy = nil
	s.Spec.Ports = append(s.Spec.Ports, corev1.ServicePort{Name: "udp", Protocol: corev1.ProtocolUDP, Port: servicePort, TargetPort: intstr.FromInt32(echo.Port)})
	return s
}

func newLocalService() *corev1.Service {
	return &corev1.Service{ObjectMeta: metav1.ObjectMeta{Name: localServiceName}, Spec: corev1.ServiceSpec{
		Selector: map[string]string{roleLabel: roleOpen}, IPFamilyPolicy: ptr(corev1.IPFamilyPolicyPreferDualStack),
		InternalTrafficPolicy: ptr(corev1.ServiceInternalTrafficPolicyLocal),
		Ports:                 []corev1.ServicePort{{Name: "tcp", Protocol: corev1.ProtocolTCP, Port: servicePort, TargetPort: intstr.FromInt32(echo.Port)}},
	}}
}

// newPod returns an unprivileged test pod for one node. It uses node affinity instead of spec.nodeName, so that the
// scheduler still checks that the node has capacity.
func (t *Test) newPod(node, name, role string) *corev1.Pod {
	container := corev1.Container{
		Name: Container, Image: t.options.Image, ImagePullPolicy: corev1.PullIfNotPresent, Command: []string{"/kith-echo"},
		SecurityContext: &corev1.SecurityContext{
			AllowPrivilegeEscalation: ptr(false), ReadOnlyRootFilesystem: ptr(true), Capabilities: &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}},
		},
		Resources: corev1.ResourceRequirements{
			Requests: corev1.ResourceList{corev1.ResourceCPU: resource.MustParse("5m"), corev1.ResourceMemory: resource.MustParse("16Mi")},
			Limits:   corev1.ResourceList{corev1.ResourceCPU: resource.MustParse("1"), corev1.ResourceMemory: resource.MustParse("128Mi")},
		},
	}
	if role == roleOpen && t.options.selectsAny(HostPort) {
		container.Ports = []corev1.ContainerPort{{ContainerPort: echo.Port, HostPort: int32(t.topology.HostPort)}}
	}
	here := corev1.NodeSelectorRequirement{Key: "metadata.name", Operator: corev1.NodeSelectorOpIn, Values: []string{node}}
	p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{roleLabel: role}}, Spec: corev1.PodSpec{
		Containers: []corev1.Container{container}, ServiceAccountName: serviceAccountName, AutomountServiceAccountToken: ptr(false),
		EnableServiceLinks: ptr(false), TerminationGracePeriodSeconds: ptr(int64(1)), ActiveDeadlineSeconds: ptr(int64(maxPodLifetime.Seconds())),
		Tolerations: []corev1.Toleration{{Operator: corev1.TolerationOpExists}},
		SecurityContext: &corev1.PodSecurityContext{
			RunAsNonRoot: ptr(true), RunAsUser: ptr(int64(65532)), SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
		},
		Affinity: &corev1.Affinity{NodeAffinity: &corev1.NodeAffinity{RequiredDuringSchedulingIgnoredDuringExecution: &corev1.NodeSelector{
			NodeSelectorTerms: []corev1.NodeSelectorTerm{{MatchFields: []corev1.NodeSelectorRequirement{here}}},
		}}},
	}}
	for _, name := range t.options.PullSecrets {
		p.Spec.ImagePullSecrets = append(p.Spec.ImagePullSecrets, corev1.LocalObjectReference{Name: name})
	}
	return p
}

// allPodsReadyOrFailed reports whether every test pod is either ready or has failed permanently.
func (t topology) allPodsReadyOrFailed(podsByName map[string]*corev1.Pod) bool {
	for _, n := range t.Nodes {
		for _, name := range []string{n.OpenPod.Name, n.ClosedPod.Name} {
			if pod := podsByName[name]; notReadyReason(pod) != "" && !cannotStart(pod) {
				return false
			}
		}
	}
	return true
}

// notReadyReason explains why a pod cannot be used yet. It returns "" if the pod is ready and has an IP.
func notReadyReason(pod *corev1.Pod) string {
	if pod == nil {
		return "the pod does not exist"
	}
	for _, c := range pod.Status.Conditions {
		if c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue && len(pod.Status.PodIPs) > 0 {
			return ""
		}
		if c.Type == corev1.PodScheduled && c.Status == corev1.ConditionFalse {
			return cmp.Or(c.Message, c.Reason)
		}
	}
	for _, c := range pod.Status.ContainerStatuses {
		if w := c.State.Waiting; w != nil {
			return fmt.Sprintf("the pod is waiting: %s", cmp.Or(w.Message, w.Reason))
		}
	}
	return fmt.Sprintf("the pod is %s", cmp.Or(string(pod.Status.Phase), "not started"))
}

// cannotStart reports whether the pod has failed in a way that waiting will not fix.
func cannotStart(pod *corev1.Pod) bool {
	if pod == nil {
		return false
	}
	return slices.ContainsFunc(pod.Status.ContainerStatuses, func(c corev1.ContainerStatus) bool {
		w := c.State.Waiting
		return w != nil && slices.Contains([]string{"ImagePullBackOff", "InvalidImageName", "CreateContainerConfigError", "RunContainerError", "CrashLoopBackOff"}, w.Reason)
	})
}

// lastWarningEvent returns ": " and the message of the pod's latest Warning event, or "" if there is none. CNI errors
// appear only in events.
func (t *Test) lastWarningEvent(ctx context.Context, pod string) string {
	events, err := t.cluster.Core.Events(t.topology.Namespace).List(ctx, metav1.ListOptions{FieldSelector: "type=Warning,involvedObject.name=" + pod})
	if err != nil || len(events.Items) == 0 {
		return ""
	}
	last := slices.MaxFunc(events.Items, func(a, b corev1.Event) int { return a.LastTimestamp.Compare(b.LastTimestamp.Time) })
	return ": " + last.Message
}

// setPodIPs copies the test pods' IPs from their status into the topology.
func (t topology) setPodIPs(podsByName map[string]*corev1.Pod) {
	for i := range t.Nodes {
		for _, pod := range []*pod{&t.Nodes[i].OpenPod, &t.Nodes[i].ClosedPod} {
			for _, ip := range podsByName[pod.Name].Status.PodIPs {
				pod.Addresses = append(pod.Addresses, parseIPs([]string{ip.IP})...)
			}
		}
	}
}
