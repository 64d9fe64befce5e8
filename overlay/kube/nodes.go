// Package kube connects the mesh to the Kubernetes API server.
//
// It watches all Nodes and converts them to overlay.Node values. It also reads the cluster's address ranges
// (ReadCluster), the Secret with the gossip keys (GossipKeys), and the admission policies that restrict agents to their
// own Node (AdmissionCheck). On the local Node it publishes the signing key, claim, addresses and policy digest, and
// marks the node ready for pods (KeepNetworkReady).
//
// Invariants:
//   - The cache holds only the Node fields that Kith needs.
//   - Changed fires only for changes that affect the mesh: not for heartbeats, and not for labels that UseLabels
//     excludes.
//   - Publish and PublishPolicyDigest write only annotations of the local Node. KeepNetworkReady sets one condition and
//     removes one taint. None of them writes if the Node is already up to date.
//   - The Secret is written once, by the first agent that finds it missing. The admission check changes nothing.
//
// Out of scope: interpreting and verifying the annotations of other Nodes.
package kube

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"sync"
	"sync/atomic"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"

	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/internal/pace"
)

// Nodes watches Node objects.
type Nodes struct {
	client   kubernetes.Interface
	self     string
	log      *slog.Logger
	informer *apiwatch.Informer
	labels   labelFilter
	changed  task.Signal
	// claimThrottle paces the updates that change only a claim, of which a key rotation causes two per node. All other
	// changes are reported at once, because the nftables rules depend on them.
	claimThrottle pace.Throttle
	count         atomic.Int64 // the number of Nodes
	// selfChanged fires for every update of the local Node, including those that do not affect the mesh.
	selfChanged task.Signal
	// policyDigestChanged fires when the result of PolicyDigests may have changed.
	policyDigestChanged task.Signal
	// runtimeChanged fires when the result of Runtime has changed.
	runtimeChanged task.Signal
	// rejections maps each call of annotateWithRetry that is in progress to the API server's last refusal.
	rejections sync.Map
}

// New returns a Node watcher that does nothing until Run is called. self is the local node's name.
func New(client kubernetes.Interface, self string, log *slog.Logger) *Nodes {
	n := &Nodes{client: client, self: self, log: log}
	n.informer = apiwatch.NewInformer(client.CoreV1().Nodes(), apiwatch.Options{Name: apiwatch.Nodes, Transform: n.stripNode}, n.handleChange)
	return n
}

// handleChange notifies the subscribers that a change concerns. before is nil for a new Node, and after for a deleted one.
func (n *Nodes) handleChange(before, after any) {
	n.notifyIfSelf(after)
	if containerRuntime(before) != containerRuntime(after) {
		n.runtimeChanged.Notify()
	}
	if before == nil || after == nil || policyDigest(before) != policyDigest(after) {
		n.policyDigestChanged.Notify()
	}
	if before == nil {
		n.count.Add(1)
	} else if after == nil {
		n.count.Add(-1)
	}
	old, current := n.toMeshNode(before), n.toMeshNode(after)
	claimChanged := old.Claim != current.Claim
	if old.Claim = current.Claim; !reflect.DeepEqual(old, current) {
		n.changed.Notify()
	} else if claimChanged {
		n.claimThrottle.Notify(int(n.count.Load()), n.changed.Notify)
	}
}

func (n *Nodes) notifyIfSelf(object any) {
	if node, ok := object.(*corev1.Node); ok && node.Name == n.self {
		n.selfChanged.Notify()
	}
}

// Touch triggers Changed although no Node changed. Callers use it when the Nodes must be validated again, for example
// against new address ranges.
func (n *Nodes) Touch() { n.changed.Notify() }

// Run watches Nodes until ctx is canceled.
func (n *Nodes) Run(ctx context.Context) error {
	n.informer.Run(ctx)
	return nil
}

// WaitSynced blocks until the cache has received the initial list of Nodes, or ctx is canceled.
func (n *Nodes) WaitSynced(ctx context.Context) error {
	if !cache.WaitForCacheSync(ctx.Done(), n.informer.HasSynced) {
		return fmt.Errorf("wait for nodes: %w", ctx.Err())
	}
	return nil
}

// HasSynced reports whether the cache has received the initial list of Nodes.
func (n *Nodes) HasSynced() bool { return n.informer.HasSynced() }

// Count returns the number of Nodes.
func (n *Nodes) Count() int { return len(n.informer.List()) }

// Changed returns a new subscription to changes of List.
func (n *Nodes) Changed() <-chan struct{} { return n.changed.Subscribe() }

// List returns all Nodes, not yet validated by overlay.Grant. Malformed pod CIDRs and addresses are omitted.
func (n *Nodes) List() []overlay.Node {
	objects := n.informer.List()
	nodes := make([]overlay.Node, 0, len(objects))
	for _, object := range objects {
		nodes = append(nodes, n.toMeshNode(object))
	}
	return nodes
}

// PolicyDigests returns, by node name, the digest of the cluster policies that each node reports as applied. Digests do
// not affect the mesh, so a change triggers PolicyDigestsChanged and not Changed.
func (n *Nodes) PolicyDigests() map[string]string {
	out := map[string]string{}
	for _, object := range n.informer.List() {
		if digest := policyDigest(object); digest != "" {
			out[object.(*corev1.Node).Name] = digest
		}
	}
	return out
}

// PolicyDigestsChanged returns a new subscription to changes in the result of PolicyDigests.
func (n *Nodes) PolicyDigestsChanged() <-chan struct{} { return n.policyDigestChanged.Subscribe() }

func policyDigest(object any) string {
	if node, ok := object.(*corev1.Node); ok {
		return node.Annotations[policyDigestAnnotation]
	}
	return ""
}

// Runtime returns the local Node's container runtime, such as "containerd://2.1.0", or "" if it is unknown.
func (n *Nodes) Runtime() string {
	object, _, _ := n.informer.GetStore().GetByKey(n.self)
	return containerRuntime(object)
}

// RuntimeChanged returns a new subscription to changes in the result of Runtime.
func (n *Nodes) RuntimeChanged() <-chan struct{} { return n.runtimeChanged.Subscribe() }

// containerRuntime returns the runtime of a cached Node. The cache has it only for the local Node.
func containerRuntime(object any) string {
	if node, ok := object.(*corev1.Node); ok {
		return node.Status.NodeInfo.ContainerRuntimeVersion
	}
	return ""
}
