package scale

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apimachinery/pkg/util/uuid"
	"k8s.io/client-go/kubernetes/scheme"
)

// editedPolicy is the name of the policy that the benchmark edits. It selects the first pod of the first node.
const editedPolicy = "edited"

// populate creates the simulated objects. One object of each kind goes through the API server, which adds defaults and
// managed fields. The rest are copies written directly to etcd, because creating them through the API takes minutes.
func (b *bench) populate(ctx context.Context) error {
	for n := range b.namespaceCount() {
		name := namespaceName(n)
		_, err := b.client.CoreV1().Namespaces().Create(ctx, &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name}}, metav1.CreateOptions{})
		if err == nil {
			account := &corev1.ServiceAccount{ObjectMeta: metav1.ObjectMeta{Name: "default"}}
			_, err = b.client.CoreV1().ServiceAccounts(name).Create(ctx, account, metav1.CreateOptions{})
		}
		if err != nil {
			return fmt.Errorf("create namespace %s: %w", name, err)
		}
	}
	etcd, err := clientv3.New(clientv3.Config{Endpoints: []string{etcdURL}, Context: ctx})
	if err != nil {
		return fmt.Errorf("connect to etcd: %w", err)
	}
	defer etcd.Close()
	s := &etcdWriter{etcd: etcd}
	for _, add := range []func(context.Context, *etcdWriter) error{b.addNodes, b.addPods, b.addPolicies} {
		if err := errors.Join(add(ctx, s), s.flush(ctx)); err != nil {
			return err
		}
	}
	// Wait until the API server's watch cache has the objects written to etcd: a consistent list succeeds only then.
	return poll(ctx, time.Second, func() error {
		_, errPods := b.client.CoreV1().Pods("").List(ctx, metav1.ListOptions{Limit: 1})
		_, errPolicies := b.client.NetworkingV1().NetworkPolicies("").List(ctx, metav1.ListOptions{Limit: 1})
		return errors.Join(errPods, errPolicies)
	})
}

func (b *bench) addNodes(ctx context.Context, s *etcdWriter) (err error) {
	var template *corev1.Node
	for n := range b.Agents {
		if template, err = b.client.CoreV1().Nodes().Create(ctx, b.newNode(n), metav1.CreateOptions{FieldManager: "kubelet"}); err != nil {
			return fmt.Errorf("create node: %w", err)
		}
	}
	var nodes []*corev1.Node
	var requests bytes.Buffer
	for n := b.Agents; n < b.Nodes; n++ {
		node := b.newNode(n)
		copyServerMetadata(&node.ObjectMeta, template.ObjectMeta)
		nodes = append(nodes, node)
		fmt.Fprintf(&requests, "%s %s %s:51820\n", node.Name, node.UID, b.nodeIP(n))
	}
	sign := exec.CommandContext(ctx, filepath.Join(b.Bin, "fakeclaims"))
	sign.Stdin, sign.Stderr = &requests, os.Stderr
	signed, err := sign.Output()
	if err != nil {
		return fmt.Errorf("sign claims: %w", err)
	}
	claims := json.NewDecoder(bytes.NewReader(signed))
	for _, node := range nodes {
		node.SetGroupVersionKind(corev1.SchemeGroupVersion.WithKind("Node"))
		if err := errors.Join(claims.Decode(&node.Annotations), s.put(ctx, "minions", node)); err != nil {
			return err
		}
	}
	b.results.add(rowNodeSize, float64(nodes[0].Size())/1000)
	return nil
}

// addPods adds the pods of the simulated nodes.
func (b *bench) addPods(ctx context.Context, s *etcdWriter) error {
	p, err := b.startPod(ctx, b.workload(0), b.Agents)
	if err != nil {
		return err
	}
	template := p.pod
	if err := b.stopPod(ctx, p); err != nil {
		return err
	}
	for node := b.Agents; node < b.Nodes; node++ {
		for slot := range int(b.Pods) {
			pod := template.DeepCopy()
			pod.ObjectMeta, pod.Spec.NodeName = podMeta(b.workloadAt(node, slot), fmt.Sprintf("%d-%d", node, slot)), nodeName(node)
			copyServerMetadata(&pod.ObjectMeta, template.ObjectMeta)
			setStatus(pod, stageReady, b.nodeIP(node), podIP(node, slot))
			pod.SetGroupVersionKind(corev1.SchemeGroupVersion.WithKind("Pod"))
			if err := s.put(ctx, "pods", pod); err != nil {
				return err
			}
		}
	}
	b.results.add(rowPodSize, float64(template.Size())/1000)
	return nil
}

// addPolicies spreads the policies evenly over the workloads. Each policy of a workload has a different peer.
func (b *bench) addPolicies(ctx context.Context, s *etcdWriter) error {
	template := newPolicy(editedPolicy, b.workload(0), b.workload(1), 80)
	template, err := b.client.NetworkingV1().NetworkPolicies(template.Namespace).Create(ctx, template, metav1.CreateOptions{})
	if err != nil {
		return fmt.Errorf("create policy: %w", err)
	}
	for n := range b.policyCount() {
		p := newPolicy(fmt.Sprintf("policy-%d", n), b.workload(n), b.peerOfPolicy(n), 8000+n/b.workloadCount())
		copyServerMetadata(&p.ObjectMeta, template.ObjectMeta)
		p.SetGroupVersionKind(networkingv1.SchemeGroupVersion.WithKind("NetworkPolicy"))
		if err := s.put(ctx, "networkpolicies", p); err != nil {
			return err
		}
	}
	return nil
}

// peerOfPolicy returns the workload that the nth policy allows.
func (b *bench) peerOfPolicy(n int) workload { return b.workload(n + (n/b.workloadCount()+1)*37) }

// copyServerMetadata sets a new UID, and copies the other metadata that the API server would set from template.
func copyServerMetadata(meta *metav1.ObjectMeta, template metav1.ObjectMeta) {
	meta.UID = uuid.NewUUID()
	meta.CreationTimestamp = template.CreationTimestamp
	meta.Generation = template.Generation
	meta.ManagedFields = template.ManagedFields
}

// etcdWriter writes objects to etcd in batches, in the API server's storage format.
type etcdWriter struct {
	etcd    *clientv3.Client
	pending []clientv3.Op
}

type apiObject interface {
	runtime.Object
	metav1.Object
}

const objectsPerTransaction = 100

func (w *etcdWriter) put(ctx context.Context, resource string, o apiObject) error {
	value, err := runtime.Encode(protobuf.NewSerializer(scheme.Scheme, scheme.Scheme), o)
	if err != nil {
		return fmt.Errorf("encode %s %s: %w", resource, o.GetName(), err)
	}
	w.pending = append(w.pending, clientv3.OpPut(path.Join("/registry", resource, o.GetNamespace(), o.GetName()), string(value)))
	if len(w.pending) < objectsPerTransaction {
		return nil
	}
	return w.flush(ctx)
}

func (w *etcdWriter) flush(ctx context.Context) error {
	_, err := w.etcd.Txn(ctx).Then(w.pending...).Commit()
	if w.pending = nil; err != nil {
		return fmt.Errorf("write to etcd: %w", err)
	}
	return nil
}
