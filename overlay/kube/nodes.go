// Package kube is the edge between the API server's Node objects and the mesh.
//
// Input: a watch of all Nodes, what else says which addresses are the cluster's
// (ReadCluster), the Secret with the gossip keys (GossipKeys), and the admission
// policies that hold agents to their own Node (AdmissionCheck). Output: overlay.Node
// values, and this node's own signing key, claim, addresses and digest of enforced
// policies on its own Node object, which also hears when pods may come (KeepUsable).
//
// Invariants:
//   - The cache holds of a Node only what the mesh needs.
//   - Changed fires when a Node changes in a way that the mesh can see, not at
//     every heartbeat, and not for a label that UseLabels excludes.
//   - Publish and PublishEnforced write annotations of this node, KeepUsable one
//     condition and the absence of one taint. Nobody writes what is already there.
//   - The Secret is written once, by the first agent that finds none. The admission
//     check changes nothing.
//
// Out of scope: what the annotations of others mean, and whether they are true.
package kube

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"

	"github.com/kithnet/kith/internal/paging"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/task"
)

// Nodes watches Node objects.
type Nodes struct {
	client   kubernetes.Interface
	self     string
	log      *slog.Logger
	informer cache.SharedIndexInformer
	labels   labelFilter
	changed  task.Signal
	// ownChanged is about this node's Node alone, and fires also for what the mesh cannot see.
	ownChanged task.Signal
	// enforcedChanged is about what Enforced returns.
	enforcedChanged task.Signal
}

// New prepares the watch; Run starts it. self is this node's name.
func New(client kubernetes.Interface, self string, log *slog.Logger) (*Nodes, error) {
	n := &Nodes{client: client, self: self, log: log}
	n.informer = cache.NewSharedIndexInformer(paging.ListWatch(client, client.CoreV1().Nodes(), "", n.strip), &corev1.Node{}, 0, nil)
	if err := n.informer.SetTransform(n.strip); err != nil {
		return nil, fmt.Errorf("watch nodes: %w", err)
	}
	if _, err := n.informer.AddEventHandler(n.handler()); err != nil {
		return nil, fmt.Errorf("watch nodes: %w", err)
	}
	return n, nil
}

func (n *Nodes) handler() cache.ResourceEventHandler {
	return cache.ResourceEventHandlerFuncs{
		AddFunc: func(object any) {
			n.notifyOwn(object)
			n.changed.Notify()
			n.enforcedChanged.Notify()
		},
		DeleteFunc: func(any) {
			n.changed.Notify()
			n.enforcedChanged.Notify()
		},
		UpdateFunc: func(before, after any) {
			n.notifyOwn(after)
			if enforced(before) != enforced(after) {
				n.enforcedChanged.Notify()
			}
			if !reflect.DeepEqual(n.essence(before), n.essence(after)) {
				n.changed.Notify()
			}
		},
	}
}

func (n *Nodes) notifyOwn(object any) {
	if node, ok := object.(*corev1.Node); ok && node.Name == n.self {
		n.ownChanged.Notify()
	}
}

// Touch makes Changed receive, for who learns that the same nodes now mean something else.
func (n *Nodes) Touch() { n.changed.Notify() }

// Run watches until ctx ends.
func (n *Nodes) Run(ctx context.Context) error {
	n.informer.RunWithContext(ctx)
	return nil
}

// WaitSynced returns once List is complete.
func (n *Nodes) WaitSynced(ctx context.Context) error {
	if !cache.WaitForCacheSync(ctx.Done(), n.informer.HasSynced) {
		return fmt.Errorf("wait for nodes: %w", ctx.Err())
	}
	return nil
}

// HasSynced tells whether List is complete.
func (n *Nodes) HasSynced() bool { return n.informer.HasSynced() }

// Changed returns a new subscription to changes of List.
func (n *Nodes) Changed() <-chan struct{} { return n.changed.Subscribe() }

// List returns all nodes, with nothing granted. A pod CIDR or address that cannot be read is left out:
// the API server refuses such objects, so there is none.
func (n *Nodes) List() []overlay.Node {
	objects := n.informer.GetStore().List()
	nodes := make([]overlay.Node, 0, len(objects))
	for _, object := range objects {
		nodes = append(nodes, n.essence(object))
	}
	return nodes
}

// Enforced returns what nodes say that they enforce, by node. It is not the mesh's: EnforcedChanged fires for it, not Changed.
func (n *Nodes) Enforced() map[string]string {
	out := map[string]string{}
	for _, object := range n.informer.GetStore().List() {
		if digest := enforced(object); digest != "" {
			out[object.(*corev1.Node).Name] = digest
		}
	}
	return out
}

// EnforcedChanged returns a new subscription to changes of what Enforced returns.
func (n *Nodes) EnforcedChanged() <-chan struct{} { return n.enforcedChanged.Subscribe() }

func enforced(object any) string {
	if node, ok := object.(*corev1.Node); ok {
		return node.Annotations[EnforcedAnnotation]
	}
	return ""
}
