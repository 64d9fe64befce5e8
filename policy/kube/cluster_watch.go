package kube

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync/atomic"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"
	policyv1alpha2 "sigs.k8s.io/network-policy-api/apis/v1alpha2"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

const (
	listRetryDelay = time.Second // delay after a failed list request
	// delay between checks while the CRD is not installed; a random jitter of up to the same duration is added
	crdPollInterval = 15 * time.Second
)

// ClusterWatch watches ClusterNetworkPolicies in the newest API version that is served. If the CRD is not installed, it
// reports no policies and starts watching once the CRD appears.
type ClusterWatch struct {
	api       *versionedClient
	log       *slog.Logger
	informer  cache.SharedIndexInformer
	handler   cache.ResourceEventHandlerRegistration
	sink      func(Change)
	delivered *deliveredVersions
	// last fully decoded version of each policy, by name; used only by the event handler
	lastDecoded map[string]decodedPolicy
	crdMissing  atomic.Bool   // the API server reported that the CRD is not installed
	crdAppeared chan struct{} // signaled when CatchUpAll finds that the CRD exists
}

// decodedPolicy is the last version of a ClusterNetworkPolicy that could be decoded completely, translated to the
// policy model.
type decodedPolicy struct {
	uid    types.UID
	policy policy.Policy
}

// NewCluster returns a ClusterWatch that calls sink, from a single goroutine, for each change. Run starts it.
func NewCluster(client dynamic.Interface, log *slog.Logger, sink func(Change)) (*ClusterWatch, error) {
	w := &ClusterWatch{
		api: newVersionedClient(client), log: log, sink: sink, delivered: newDeliveredVersions(), lastDecoded: map[string]decodedPolicy{}, crdAppeared: make(chan struct{}, 1),
	}
	w.informer = cache.NewSharedIndexInformer(w.api.listWatch(client), &unstructured.Unstructured{}, 0, cache.Indexers{})
	handler, err := w.informer.AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc:    w.handleUpsert,
		UpdateFunc: func(_, obj any) { w.handleUpsert(obj) },
		DeleteFunc: func(obj any) {
			if key, err := cache.DeletionHandlingObjectToName(obj); err == nil {
				delete(w.lastDecoded, key.Name)
				sink(Change{Name: policy.Name{Name: key.Name}})
				w.delivered.delete("", key.Name)
			}
		},
	})
	if err != nil {
		return nil, fmt.Errorf("watch cluster network policies: %w", err)
	}
	w.handler = handler
	return w, nil
}

// handleUpsert translates an added or updated object and passes the result to the sink, together with any validation
// problems.
//
// If part of the object does not match the supported schema, the previous version of the policy stays in effect, so
// that a CRD upgrade cannot cut off a running cluster. If there is no previous version, as after an agent restart, the
// policy fails closed (see translateUnstructured). Waiting until all objects can be decoded would also be safe, but one
// bad object would then block all other policies and all new pods on the node.
func (w *ClusterWatch) handleUpsert(obj any) {
	u, ok := obj.(*unstructured.Unstructured)
	if !ok {
		return
	}
	p, decodeProblems, problems := translateUnstructured(u)
	before, known := w.lastDecoded[u.GetName()]
	switch {
	case len(decodeProblems) == 0:
		w.lastDecoded[u.GetName()] = decodedPolicy{u.GetUID(), p}
	case known && before.uid == u.GetUID():
		// keep the new mode and enforcement window: they come from annotations, which can always be decoded
		mode, term := p.Mode, p.Term
		p, problems = before.policy, decodeProblems
		p.Mode, p.Term = mode, term
		for i := range problems {
			problems[i].Message += ": the previous version of the policy remains in effect"
		}
	}
	w.sink(Change{Name: p.Key(), UID: string(u.GetUID()), Put: &p, Problems: problems, Object: &Object{
		Name: u.GetName(), UID: string(u.GetUID()), Version: u.GetResourceVersion(), Generation: u.GetGeneration(),
		Problems: problems, Conditions: readConditions(u), Audited: p.InAudit(""), Term: p.Term,
	}})
	w.delivered.put("", u.GetName(), u.GetResourceVersion())
}

// Run watches until ctx is canceled.
func (w *ClusterWatch) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		_, err := w.list(ctx, 1)
		if err == nil {
			w.informer.RunWithContext(ctx)
			return nil
		}
		wait := listRetryDelay
		if apierrors.IsNotFound(err) {
			w.crdMissing.Store(true)
			wait = crdPollInterval + rand.N(crdPollInterval)
		} else if ctx.Err() == nil {
			w.log.Warn("failed to list ClusterNetworkPolicies", "error", err)
		}
		select {
		case <-ctx.Done():
		case <-w.crdAppeared:
		case <-time.After(wait):
		}
	}
	return nil
}

// HasSynced reports whether the sink has received the initial list of policies, or the CRD was found to be missing.
func (w *ClusterWatch) HasSynced() bool { return w.handler.HasSynced() || w.crdMissing.Load() }

// CatchUp blocks until the sink has received every policy change that the API server had at the time of the call. The
// pod argument is ignored, because ClusterNetworkPolicies are not namespaced.
func (w *ClusterWatch) CatchUp(ctx context.Context, _ identity.PodKey) error {
	return w.CatchUpAll(ctx)
}

// CatchUpAll blocks until the sink has received the current version of every ClusterNetworkPolicy.
func (w *ClusterWatch) CatchUpAll(ctx context.Context) error {
	return w.delivered.catchUp(ctx, func(ctx context.Context) (listResult, error) {
		list, err := w.list(ctx, 0)
		if apierrors.IsNotFound(err) {
			return listResult{}, nil
		}
		if err != nil {
			return listResult{}, fmt.Errorf("list ClusterNetworkPolicies: %w", err)
		}
		select {
		case w.crdAppeared <- struct{}{}:
		default:
		}
		listed := namespaceListing{versionByName: map[string]string{}, listVersion: list.GetResourceVersion()}
		for _, cnp := range list.Items {
			listed.versionByName[cnp.GetName()] = cnp.GetResourceVersion()
		}
		return listResult{byNamespace: map[string]namespaceListing{"": listed}}, nil
	})
}

// fieldManager is the server-side apply field manager for the status conditions that Kith writes. Conditions of other
// managers are preserved.
const fieldManager = "kith"

// SetStatus writes a policy's conditions. It returns nil without writing if the policy was changed or deleted since s
// was computed, because the watch will then trigger a new write.
func (w *ClusterWatch) SetStatus(ctx context.Context, s Status) error {
	status, err := runtime.DefaultUnstructuredConverter.ToUnstructured(&policyv1alpha2.ClusterNetworkPolicyStatus{Conditions: s.Conditions})
	if err != nil {
		return fmt.Errorf("encode status of cluster network policy %s: %w", s.Name, err)
	}
	object := &unstructured.Unstructured{Object: map[string]any{
		"metadata": map[string]any{"name": s.Name, "resourceVersion": s.Version}, "status": status,
	}}
	err = w.api.withAnyVersion(func(c dynamic.ResourceInterface, version schema.GroupVersion) error {
		object.SetGroupVersionKind(version.WithKind("ClusterNetworkPolicy"))
		_, err := c.ApplyStatus(ctx, s.Name, object, metav1.ApplyOptions{FieldManager: fieldManager, Force: true})
		return err
	})
	if err != nil && !apierrors.IsNotFound(err) && !apierrors.IsConflict(err) {
		return fmt.Errorf("write status of cluster network policy %s: %w", s.Name, err)
	}
	return nil
}

func (w *ClusterWatch) list(ctx context.Context, limit int64) (list *unstructured.UnstructuredList, err error) {
	err = w.api.withAnyVersion(func(c dynamic.ResourceInterface, _ schema.GroupVersion) (err error) {
		list, err = c.List(ctx, metav1.ListOptions{Limit: limit})
		return err
	})
	return list, err
}
