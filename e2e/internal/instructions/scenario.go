package instructions

import (
	"context"
	"errors"
	"fmt"
	"io"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/client-go/kubernetes"

	"github.com/kithnet/kith/e2e/internal/scale"
)

// These values, and the names and IPs below, are those of the benchmark's nodes.
const (
	nodeCount   = 2
	clusterCIDR = "10.244.0.0/16"
	loadPort    = 5301
)

const namespace = "load"

func nodeName(node int) string    { return fmt.Sprintf("node%d", node+1) }
func nodeIP(node int) string      { return fmt.Sprintf("172.31.0.%d", node+1) }
func podCIDR(node int) string     { return fmt.Sprintf("10.244.%d.0/24", node+1) }
func podIP(node, slot int) string { return fmt.Sprintf("10.244.%d.%d", node+1, slot+10) }

// job is the input of the child process.
type job struct {
	Cluster    scale.ClusterOptions
	KubeRouter string // path of the program
}

// scenario is a cluster's objects, and the rules that were generated for them. BenchmarkCrossNodeRivals reads it as JSON.
type scenario struct {
	Pods     []*corev1.Pod
	Policies []*networkingv1.NetworkPolicy
	Nodes    [nodeCount]nodeRules
}

// ChildMain is the child process. It writes a scenario for each number of pods per node, as JSON.
func ChildMain(ctx context.Context, encoded string, out io.Writer) error {
	return scale.ServeChildJob(ctx, encoded, out, func(ctx context.Context, j job) (any, error) {
		cluster, err := scale.StartCluster(ctx, j.Cluster)
		if err != nil {
			return nil, err
		}
		if err := errors.Join(cluster.WriteKubeconfig(j.kubeconfig()), createNodesAndNamespace(ctx, cluster.Client())); err != nil {
			return nil, err
		}
		var s scenario
		var all []scenario
		for _, podsPerNode := range []int{10, 30, 100} {
			for len(s.Policies) < podsPerNode {
				if err := s.addWorkload(ctx, cluster.Client()); err != nil {
					return nil, err
				}
			}
			for node := range s.Nodes {
				if s.Nodes[node], err = j.generateRules(ctx, node, podsPerNode); err != nil {
					return nil, fmt.Errorf("%s with %d pods: %w", nodeName(node), podsPerNode, err)
				}
			}
			all = append(all, s)
		}
		return all, nil
	})
}

func createNodesAndNamespace(ctx context.Context, client kubernetes.Interface) error {
	core := client.CoreV1()
	for node := range nodeCount {
		_, err := core.Nodes().Create(ctx, &corev1.Node{
			ObjectMeta: metav1.ObjectMeta{Name: nodeName(node)},
			Spec:       corev1.NodeSpec{PodCIDR: podCIDR(node)},
			Status:     corev1.NodeStatus{Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: nodeIP(node)}}},
		}, metav1.CreateOptions{})
		// kube-router requires an interface with its Node's IP.
		if err := errors.Join(err, scale.RunIP(ctx, "address add "+nodeIP(node)+"/24 dev "+scale.Bridge)); err != nil {
			return fmt.Errorf("create %s: %w", nodeName(node), err)
		}
	}
	_, err := core.Namespaces().Create(ctx, &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: namespace}}, metav1.CreateOptions{})
	if err == nil {
		_, err = core.ServiceAccounts(namespace).Create(ctx, &corev1.ServiceAccount{ObjectMeta: metav1.ObjectMeta{Name: "default"}}, metav1.CreateOptions{})
	}
	return err
}

// addWorkload creates a running pod on each node, and a policy that isolates those pods in both directions. The policy
// allows loadPort between all workloads, so that any two pods can be measured.
func (s *scenario) addWorkload(ctx context.Context, client kubernetes.Interface) error {
	slot := len(s.Policies)
	app := fmt.Sprintf("app-%d", slot)
	pods := client.CoreV1().Pods(namespace)
	for node := range nodeCount {
		pod, err := pods.Create(ctx, &corev1.Pod{
			ObjectMeta: metav1.ObjectMeta{Name: app + "-" + nodeName(node), Labels: map[string]string{"app": app, "role": "peer"}},
			Spec:       corev1.PodSpec{NodeName: nodeName(node), Containers: []corev1.Container{{Name: "app", Image: "app"}}},
		}, metav1.CreateOptions{})
		if err == nil {
			pod.Status = corev1.PodStatus{Phase: corev1.PodRunning, QOSClass: pod.Status.QOSClass, HostIP: nodeIP(node), PodIP: podIP(node, slot)}
			pod, err = pods.UpdateStatus(ctx, pod, metav1.UpdateOptions{})
		}
		if err != nil {
			return fmt.Errorf("create a pod of %s: %w", app, err)
		}
		s.Pods = append(s.Pods, pod)
	}
	port := intstr.FromInt32(loadPort)
	ports := []networkingv1.NetworkPolicyPort{{Port: &port}, {Port: &port, Protocol: new(corev1.ProtocolUDP)}}
	peers := []networkingv1.NetworkPolicyPeer{{PodSelector: &metav1.LabelSelector{MatchLabels: map[string]string{"role": "peer"}}}}
	policy, err := client.NetworkingV1().NetworkPolicies(namespace).Create(ctx, &networkingv1.NetworkPolicy{
		ObjectMeta: metav1.ObjectMeta{Name: app},
		Spec: networkingv1.NetworkPolicySpec{
			PodSelector: metav1.LabelSelector{MatchLabels: map[string]string{"app": app}},
			Ingress:     []networkingv1.NetworkPolicyIngressRule{{From: peers, Ports: ports}},
			Egress:      []networkingv1.NetworkPolicyEgressRule{{To: peers, Ports: ports}},
		},
	}, metav1.CreateOptions{})
	if err != nil {
		return fmt.Errorf("create the policy of %s: %w", app, err)
	}
	s.Policies = append(s.Policies, policy)
	return nil
}
