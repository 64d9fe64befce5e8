package scale

import (
	"crypto/sha256"
	"fmt"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/uuid"
)

const (
	nodesPerNamespace = 10
	podsPerWorkload   = 10 // number of pods per workload
	imagesPerNode     = 30
)

// workload is a set of pods with the same labels.
type workload struct{ namespace, app string }

func (b *bench) podCount() int       { return int(b.Pods * float64(b.Nodes)) }
func (b *bench) policyCount() int    { return int(b.Policies * float64(b.Nodes)) }
func (b *bench) namespaceCount() int { return max(1, b.Nodes/nodesPerNamespace) }
func (b *bench) workloadCount() int  { return max(1, b.podCount()/podsPerWorkload) }

// workload returns the nth workload, modulo the number of workloads.
func (b *bench) workload(n int) workload {
	n %= b.workloadCount()
	return workload{namespaceName(n % b.namespaceCount()), fmt.Sprintf("app-%d", n)}
}

// workloadAt returns the workload of the pod in the given slot on a node. The pods of one node belong to different
// workloads and namespaces.
func (b *bench) workloadAt(node, slot int) workload { return b.workload(node*int(b.Pods) + slot) }

func namespaceName(n int) string   { return fmt.Sprintf("team-%d", n) }
func nodeName(n int) string        { return fmt.Sprintf("node-%04d", n) }
func podIP(node, slot int) string  { return fmt.Sprintf("10.%d.%d.%d", 128+node>>8, node&255, slot+10) }
func sha256Hex(of ...any) string   { return fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, of...))) }
func podCIDR(node int) string      { return podIP(node, -10) + "/24" }
func imageName(of ...any) string   { return "registry.example.com/team/" + fmt.Sprint(of...) }
func appLabel(w workload) labelSet { return labelSet{"app.kubernetes.io/name": w.app} }

type labelSet = map[string]string

// nodeIP returns the IP of the nth node. The first nodes run agents, and get an IP on the bridge's subnet.
func (b *bench) nodeIP(n int) string {
	if n < b.Agents {
		return fmt.Sprintf("10.89.0.%d", 11+n)
	}
	return fmt.Sprintf("10.90.%d.%d", n/250, 1+n%250)
}

func resourceList(cpu, memory string) corev1.ResourceList {
	return corev1.ResourceList{corev1.ResourceCPU: resource.MustParse(cpu), corev1.ResourceMemory: resource.MustParse(memory)}
}

// newNode returns a Node object with the labels and status that it would have at a cloud provider.
func (b *bench) newNode(n int) *corev1.Node {
	name, zone, now := nodeName(n), fmt.Sprintf("region-1%c", 'a'+n%3), metav1.Now()
	node := &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{
			Name: name,
			Labels: map[string]string{
				"kubernetes.io/hostname": name, "kubernetes.io/arch": "amd64", "kubernetes.io/os": "linux",
				"beta.kubernetes.io/arch": "amd64", "beta.kubernetes.io/os": "linux", "node.kubernetes.io/instance-type": "standard-8",
				"topology.kubernetes.io/region": "region-1", "topology.kubernetes.io/zone": zone, "example.com/node-pool": "default",
			},
			Annotations: map[string]string{"node.alpha.kubernetes.io/ttl": "0", "volumes.kubernetes.io/controller-managed-attach-detach": "true"},
		},
		Spec: corev1.NodeSpec{PodCIDR: podCIDR(n), PodCIDRs: []string{podCIDR(n)}, ProviderID: "example:///" + zone + "/" + name},
		Status: corev1.NodeStatus{
			Capacity: resourceList("8", "32Gi"), Allocatable: resourceList("7910m", "30Gi"),
			Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: b.nodeIP(n)}, {Type: corev1.NodeHostName, Address: name}},
			NodeInfo: corev1.NodeSystemInfo{
				MachineID: sha256Hex(n)[:32], SystemUUID: string(uuid.NewUUID()), BootID: string(uuid.NewUUID()), KernelVersion: "6.12.0-1-cloud-amd64",
				OSImage: "Debian GNU/Linux 13 (trixie)", ContainerRuntimeVersion: "containerd://2.1.0", OperatingSystem: "linux", Architecture: "amd64",
			},
		},
	}
	for _, kind := range []corev1.NodeConditionType{corev1.NodeMemoryPressure, corev1.NodeDiskPressure, corev1.NodePIDPressure, corev1.NodeReady} {
		node.Status.Conditions = append(node.Status.Conditions, corev1.NodeCondition{
			Type: kind, Status: conditionStatus(map[corev1.NodeConditionType]bool{corev1.NodeReady: true}, kind), LastHeartbeatTime: now, LastTransitionTime: now,
			Reason: "KubeletHasNoProblem", Message: "kubelet has sufficient resources available",
		})
	}
	for i := range imagesPerNode {
		image := imageName("app-", n+i)
		node.Status.Images = append(node.Status.Images, corev1.ContainerImage{Names: []string{image + "@sha256:" + sha256Hex(image), image + ":v1.2.3"}, SizeBytes: 1e8})
	}
	return node
}

func conditionStatus[T comparable](isTrue map[T]bool, kind T) corev1.ConditionStatus {
	if isTrue[kind] {
		return corev1.ConditionTrue
	}
	return corev1.ConditionFalse
}

// podMeta returns the metadata that a ReplicaSet gives its pods.
func podMeta(w workload, suffix string) metav1.ObjectMeta {
	hash := sha256Hex(w)[:10]
	owner := w.app + "-" + hash
	return metav1.ObjectMeta{
		Namespace: w.namespace, Name: owner + "-" + suffix, GenerateName: owner + "-",
		Labels: map[string]string{
			"app.kubernetes.io/name": w.app, "app.kubernetes.io/part-of": w.namespace, "app.kubernetes.io/version": "v1.2.3", "pod-template-hash": hash,
		},
		Annotations:     map[string]string{"prometheus.io/scrape": "true", "prometheus.io/port": "9090", "checksum/config": sha256Hex(owner)},
		OwnerReferences: []metav1.OwnerReference{{APIVersion: "apps/v1", Kind: "ReplicaSet", Name: owner, UID: uuid.NewUUID(), Controller: new(true)}},
	}
}

func newPod(w workload, suffix string) *corev1.Pod {
	probe := &corev1.Probe{ProbeHandler: corev1.ProbeHandler{HTTPGet: &corev1.HTTPGetAction{Path: "/healthz", Port: intstr.FromString("http")}}}
	return &corev1.Pod{ObjectMeta: podMeta(w, suffix), Spec: corev1.PodSpec{Containers: []corev1.Container{{
		Name: "app", Image: imageName(w.app, ":v1.2.3"), LivenessProbe: probe, ReadinessProbe: probe,
		Ports: []corev1.ContainerPort{{Name: "http", ContainerPort: 8080}, {Name: "metrics", ContainerPort: 9090}},
		Env: []corev1.EnvVar{
			{Name: "LOG_LEVEL", Value: "info"},
			{Name: "POD_IP", ValueFrom: &corev1.EnvVarSource{FieldRef: &corev1.ObjectFieldSelector{FieldPath: "status.podIP"}}},
		},
		Resources: corev1.ResourceRequirements{Requests: resourceList("100m", "128Mi"), Limits: resourceList("1", "256Mi")},
	}}}}
}

// podStage is a step in a pod's life at which the kubelet writes its status.
type podStage int

const (
	stageCreating podStage = iota
	stageStarted
	stageReady
	stageStopping
	stageFinished
)

// setStatus sets the pod status that the kubelet would report at a stage. address is empty until the pod has an IP.
func setStatus(pod *corev1.Pod, stage podStage, hostIP, address string) {
	now, s := metav1.Now(), &pod.Status
	s.Phase = [...]corev1.PodPhase{corev1.PodPending, corev1.PodRunning, corev1.PodRunning, corev1.PodRunning, corev1.PodSucceeded}[stage]
	s.HostIP = hostIP
	s.HostIPs = []corev1.HostIP{{IP: hostIP}}
	s.StartTime = &pod.CreationTimestamp
	s.Conditions = nil
	isTrue := map[corev1.PodConditionType]bool{
		corev1.PodScheduled: true, corev1.PodInitialized: true, corev1.PodReadyToStartContainers: s.Phase == corev1.PodRunning,
		corev1.ContainersReady: stage == stageReady, corev1.PodReady: stage == stageReady,
	}
	for _, kind := range []corev1.PodConditionType{
		corev1.PodReadyToStartContainers, corev1.PodInitialized, corev1.PodReady, corev1.ContainersReady, corev1.PodScheduled,
	} {
		s.Conditions = append(s.Conditions, corev1.PodCondition{Type: kind, Status: conditionStatus(isTrue, kind), LastTransitionTime: now})
	}
	spec := pod.Spec.Containers[0]
	c := corev1.ContainerStatus{Name: spec.Name, Image: spec.Image, Ready: stage == stageReady, Started: new(s.Phase == corev1.PodRunning)}
	switch stage {
	case stageCreating:
		c.State.Waiting = &corev1.ContainerStateWaiting{Reason: "ContainerCreating"}
	case stageFinished:
		c.State.Terminated = &corev1.ContainerStateTerminated{Reason: "Completed", StartedAt: now, FinishedAt: now}
	default:
		c.State.Running = &corev1.ContainerStateRunning{StartedAt: now}
	}
	if address != "" {
		s.PodIP, s.PodIPs = address, []corev1.PodIP{{IP: address}}
		c.ImageID, c.ContainerID = spec.Image+"@sha256:"+sha256Hex(spec.Image), "containerd://"+sha256Hex(pod.UID)
		c.Resources, c.AllocatedResources = &spec.Resources, spec.Resources.Requests
	}
	s.ContainerStatuses = []corev1.ContainerStatus{c}
}

// newPolicy returns a policy that lets one workload exchange traffic with another on a port.
func newPolicy(name string, subject, peer workload, port int) *networkingv1.NetworkPolicy {
	peers := []networkingv1.NetworkPolicyPeer{{
		NamespaceSelector: &metav1.LabelSelector{MatchLabels: labelSet{corev1.LabelMetadataName: peer.namespace}},
		PodSelector:       &metav1.LabelSelector{MatchLabels: appLabel(peer)},
	}}
	ports := []networkingv1.NetworkPolicyPort{{Protocol: new(corev1.ProtocolTCP), Port: new(intstr.Parse(strconv.Itoa(port)))}}
	return &networkingv1.NetworkPolicy{
		ObjectMeta: metav1.ObjectMeta{Namespace: subject.namespace, Name: name},
		Spec: networkingv1.NetworkPolicySpec{
			PodSelector: metav1.LabelSelector{MatchLabels: appLabel(subject)},
			PolicyTypes: []networkingv1.PolicyType{networkingv1.PolicyTypeIngress, networkingv1.PolicyTypeEgress},
			Ingress:     []networkingv1.NetworkPolicyIngressRule{{From: peers, Ports: ports}},
			Egress:      []networkingv1.NetworkPolicyEgressRule{{To: peers, Ports: ports}},
		},
	}
}
