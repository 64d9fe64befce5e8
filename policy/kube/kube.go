// Package kube watches NetworkPolicies and ClusterNetworkPolicies, translates them to the model of package policy, and
// writes the status conditions of ClusterNetworkPolicies. Translate, TranslateCluster and Conditions do no I/O.
//
// Invariants:
//   - Anything that cannot be translated fails closed. The selected pods stay subject to the policy, and an invalid
//     rule matches nothing if it is an Accept rule, or denies everything otherwise. A Problem names the policy, field
//     and fix.
//   - As an exception, a ClusterNetworkPolicy that is updated with a field of an unexpected type keeps its previous
//     version, as long as the watch runs.
//   - The policies of a terminating namespace stay in effect until the namespace is gone.
//
// Out of scope: policy semantics (policy) and enforcement (policy/compile).
package kube

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/metadata"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/policy"
)

// Change is an addition, update or deletion of one policy. Put is nil for a deletion. ClusterPolicy is set only when a
// ClusterNetworkPolicy is added or updated.
type Change struct {
	Name          policy.Name
	UID           string // UID of the added or updated policy
	Put           *policy.Policy
	Problems      []Problem
	ClusterPolicy *ClusterPolicyState
}

// Watch watches the NetworkPolicies of all namespaces and delivers their translations to a sink.
type Watch struct {
	metadataClient metadata.Getter // lists NetworkPolicy metadata
	source         *apiwatch.Source
	store          *forwardingStore
	// IsNamespaceActive reports whether the namespace watch shows a namespace as present and not terminating. Set it
	// before Run. If IsNamespaceActive is nil, every policy deletion is delayed until the API server confirms that the
	// policy's namespace is not terminating.
	IsNamespaceActive func(namespace string) bool
}

// NewWatch returns a Watch that calls sink from one goroutine at a time. The changes of one call must take effect
// together, because a part of a list is a state that the API server never had. Run starts the watch. The parameter
// names is a metadata-only client, which CatchUp uses to list policies, because listing full objects at every pod start
// could exhaust memory.
func NewWatch(client kubernetes.Interface, metadataClient metadata.Interface, sink func([]Change)) *Watch {
	s := &forwardingStore{known: map[policy.Name]struct{}{}}
	w := &Watch{metadataClient: metadataClient.Resource(networkingv1.SchemeGroupVersion.WithResource("networkpolicies")), store: s}
	w.source = apiwatch.New(client.NetworkingV1().NetworkPolicies(metav1.NamespaceAll), s, apiwatch.Options{
		Name: apiwatch.NetworkPolicies, Transform: func(obj any) (any, error) { return s.translate(obj) },
	})
	s.deletions = newDeferredDeletes(client, func(namespace string) bool { return w.IsNamespaceActive != nil && w.IsNamespaceActive(namespace) }, sink)
	return w
}

// RecordNamespaces takes a change from a watch of all Namespaces. A caller must pass either every change or none. With
// none, the Watch queries each terminating namespace that has deleted policies once a minute, to learn when it is gone.
// RecordNamespaces must not be called from the sink.
func (w *Watch) RecordNamespaces(c identity.NamespaceChange) { w.store.deletions.recordNamespaces(c) }

// Run watches until ctx is canceled.
func (w *Watch) Run(ctx context.Context) error {
	var g errgroup.Group
	g.Go(func() error { w.store.deletions.run(ctx); return nil })
	w.source.Run(ctx)
	return g.Wait()
}

// HasSynced reports whether the sink has received the initial list of policies.
func (w *Watch) HasSynced() bool { return w.store.synced.Load() }

// CatchUp calls CatchUpIn for the pod's namespace.
func (w *Watch) CatchUp(ctx context.Context, pod identity.PodKey) error {
	return w.CatchUpIn(ctx, pod.Namespace)
}

// CatchUpIn blocks until the sink has received the current version of every policy in namespace.
func (w *Watch) CatchUpIn(ctx context.Context, namespace string) error {
	if err := apiwatch.CatchUp(ctx, w.source, w.metadataClient.Namespace(namespace), apiwatch.Scope{Namespace: namespace}); err != nil {
		return wrapWatchBehind(err)
	}
	return w.store.deletions.await(ctx, namespace)
}

// AwaitDeletions blocks until the sink has received the deletions that the watch has seen so far, except those in
// terminating namespaces.
func (w *Watch) AwaitDeletions(ctx context.Context) error {
	return w.store.deletions.await(ctx, metav1.NamespaceAll)
}

// CatchUpAll blocks until the sink has received the current version of every NetworkPolicy. Unlike CatchUpIn, it does
// not check whether a terminating namespace has been recreated.
func (w *Watch) CatchUpAll(ctx context.Context) error { return w.CatchUpIn(ctx, metav1.NamespaceAll) }

// wrapWatchBehind adds policy.ErrWatchBehind to the error of a catch-up that timed out.
func wrapWatchBehind(err error) error {
	if errors.Is(err, apiwatch.ErrBehind) {
		return fmt.Errorf("%w: %w", policy.ErrWatchBehind, err)
	}
	return err
}

// stripUnusedFields returns a copy of a policy with only the fields that Translate reads. It truncates rule lists that
// exceed policy.MaxRules, but keeps one rule over the limit so that Translate still reports the problem.
func stripUnusedFields(obj any) (any, error) {
	np, ok := obj.(*networkingv1.NetworkPolicy)
	if !ok {
		return obj, nil
	}
	spec := np.Spec
	spec.Ingress, spec.Egress = truncateRules(spec.Ingress), truncateRules(spec.Egress)

	slimmed := &networkingv1.NetworkPolicy{
		ObjectMeta: metav1.ObjectMeta{Namespace: np.Namespace, Name: np.Name, UID: np.UID, ResourceVersion: np.ResourceVersion, CreationTimestamp: np.CreationTimestamp},
		Spec:       spec,
	}
	slimmed.Annotations = relevantAnnotations(np.Annotations)
	return slimmed, nil
}

// truncateRules returns rules, or a copy of its first MaxRules+1 elements so that the rest can be garbage collected.
func truncateRules[T any](rules []T) []T {
	if len(rules) <= policy.MaxRules {
		return rules
	}
	return slices.Clone(rules[:policy.MaxRules+1])
}
