package kube

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/tools/cache"

	"github.com/kithnet/kith/internal/egress"
)

// GatewayWatch watches EgressGateways. If their CRD is not installed, it reports none and starts watching once the CRD
// appears.
type GatewayWatch struct {
	// InUse reports whether there is evidence that the cluster has EgressGateways. Without any, an agent whose RBAC role
	// predates them may run as if there were none. It must be set before Run.
	InUse func() bool

	log         *slog.Logger
	objects     dynamic.ResourceInterface
	metadata    metadata.ResourceInterface
	informer    cache.SharedIndexInformer
	handler     cache.ResourceEventHandlerRegistration
	onChange    func()
	delivered   *deliveredVersions
	crdMissing  atomic.Bool
	forbidden   atomic.Pointer[error] // the result of the last list, if RBAC denied it
	crdAppeared chan struct{}

	mu       sync.Mutex
	parsed   map[string]egress.Object
	statuses map[string]egress.Status
	resolved []egress.Object // nil if parsed has changed
}

// NewGatewayWatch returns a GatewayWatch. Once it has synced, it calls onChange for each change of a spec.
func NewGatewayWatch(objects dynamic.Interface, meta metadata.Interface, log *slog.Logger, onChange func()) (w *GatewayWatch, err error) {
	resource := schema.GroupVersionResource{Group: "kith.network", Version: "v1alpha1", Resource: "egressgateways"}
	w = &GatewayWatch{
		log: log, objects: objects.Resource(resource), metadata: meta.Resource(resource), onChange: onChange, delivered: newDeliveredVersions(),
		crdAppeared: make(chan struct{}, 1), parsed: map[string]egress.Object{}, statuses: map[string]egress.Status{},
	}
	w.informer = cache.NewSharedIndexInformer(cache.ToListWatcherWithWatchListSemantics(&cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
			list, err := w.objects.List(ctx, o)
			w.recordAccess(err)
			return list, err
		},
		WatchFuncWithContext: func(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
			return w.objects.Watch(ctx, o)
		},
	}, objects), &unstructured.Unstructured{}, 0, cache.Indexers{})
	if err := w.informer.SetTransform(dropUnusedMetadata); err != nil {
		return nil, fmt.Errorf("watch EgressGateways: %w", err)
	}
	w.handler, err = w.informer.AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc: w.handleUpsert, UpdateFunc: func(_, obj any) { w.handleUpsert(obj) }, DeleteFunc: w.handleDelete,
	})
	if err != nil {
		return nil, fmt.Errorf("watch EgressGateways: %w", err)
	}
	return w, nil
}

// dropUnusedMetadata removes what takes most of a cached object's memory.
func dropUnusedMetadata(obj any) (any, error) {
	if u, ok := obj.(*unstructured.Unstructured); ok {
		u.SetManagedFields(nil)
		u.SetAnnotations(nil)
	}
	return obj, nil
}

// parseGateway converts an EgressGateway. A field that does not match the schema counts as absent, and rejects the
// object.
func parseGateway(u *unstructured.Unstructured) egress.Object {
	fields, _ := u.Object["spec"].(map[string]any)
	var undecodable []string
	list := func(name string) []string {
		values, err := decodeValue[[]string](fields[name])
		if err != nil {
			undecodable = append(undecodable, "spec."+name)
		}
		return values
	}
	subject, _ := decodeValue[egress.Subject](fields["subject"]) // Parse rejects the zero Subject
	o := egress.Parse(egress.Spec{Subject: subject, Destinations: list("destinations"), Except: list("except"), Nodes: list("nodes"), Addresses: list("addresses")})
	if len(undecodable) > 0 {
		o.Reason, o.Message = egress.ReasonInvalid, fmt.Sprintf("%s is not a list of strings; use the CRD that is installed with Kith", undecodable[0])
	}
	o.Name, o.UID = u.GetName(), string(u.GetUID())
	o.Generation, o.Created = u.GetGeneration(), u.GetCreationTimestamp().Time
	return o
}

func (w *GatewayWatch) handleUpsert(obj any) {
	u, ok := obj.(*unstructured.Unstructured)
	if !ok {
		return
	}
	w.mu.Lock()
	w.statuses[u.GetName()], _ = decodeValue[egress.Status](u.Object["status"]) // a malformed status is overwritten
	before := w.parsed[u.GetName()]
	changed := before.UID != string(u.GetUID()) || before.Generation != u.GetGeneration()
	if changed {
		w.parsed[u.GetName()], w.resolved = parseGateway(u), nil
	}
	w.mu.Unlock()
	if changed && w.HasSynced() {
		w.onChange()
	}
	w.delivered.put("", u.GetName(), u.GetResourceVersion())
}

func (w *GatewayWatch) handleDelete(obj any) {
	key, err := cache.DeletionHandlingObjectToName(obj)
	if err != nil {
		return
	}
	w.mu.Lock()
	delete(w.parsed, key.Name)
	delete(w.statuses, key.Name)
	w.resolved = nil
	w.mu.Unlock()
	w.onChange()
	w.delivered.delete("", key.Name)
}

// List returns the result of egress.Resolve for the current objects. The caller must not modify it.
func (w *GatewayWatch) List() []egress.Object {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.resolved == nil {
		w.resolved = egress.Resolve(slices.Collect(maps.Values(w.parsed)))
	}
	return w.resolved
}

// Run watches until ctx is canceled.
func (w *GatewayWatch) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		_, err := w.metadata.List(ctx, metav1.ListOptions{Limit: 1})
		w.recordAccess(err)
		wait := crdPollInterval + rand.N(crdPollInterval)
		switch {
		case err == nil:
			w.informer.RunWithContext(ctx)
			return nil
		case apierrors.IsNotFound(err):
			w.crdMissing.Store(true)
		case !apierrors.IsForbidden(err) && ctx.Err() == nil:
			w.log.Warn("failed to list EgressGateways", "error", err)
			wait = listRetryDelay
		case !w.HasSynced():
			wait = listRetryDelay // a starting API server denies requests until it has loaded the RBAC roles
		}
		select {
		case <-ctx.Done():
		case <-w.crdAppeared:
		case <-time.After(wait):
		}
	}
	return nil
}

func (w *GatewayWatch) recordAccess(err error) {
	switch {
	case apierrors.IsForbidden(err):
		w.forbidden.Store(&err)
	case err == nil, apierrors.IsNotFound(err):
		w.forbidden.Store(nil)
	}
}

// Forbidden returns the error of the last list if RBAC denied it, and otherwise nil.
func (w *GatewayWatch) Forbidden() error {
	if err := w.forbidden.Load(); err != nil {
		return *err
	}
	return nil
}

// HasSynced reports whether List is complete, as far as this agent can find out.
func (w *GatewayWatch) HasSynced() bool {
	return w.handler.HasSynced() || w.crdMissing.Load() || w.Forbidden() != nil && !w.InUse()
}

// CatchUpAll blocks until List has the current version of every EgressGateway, and onChange has returned for it.
func (w *GatewayWatch) CatchUpAll(ctx context.Context) error {
	return w.delivered.catchUp(ctx, func(ctx context.Context) (listResult, error) {
		list, err := w.metadata.List(ctx, metav1.ListOptions{})
		if w.recordAccess(err); apierrors.IsNotFound(err) || apierrors.IsForbidden(err) && w.HasSynced() {
			return listResult{}, nil
		}
		if err != nil {
			return listResult{}, fmt.Errorf("list EgressGateways: %w", err)
		}
		select {
		case w.crdAppeared <- struct{}{}:
		default:
		}
		listed := namespaceListing{versionByName: map[string]string{}, listVersion: list.ResourceVersion}
		for _, item := range list.Items {
			listed.versionByName[item.Name] = item.ResourceVersion
		}
		return listResult{byNamespace: map[string]namespaceListing{"": listed}}, nil
	})
}

// SetStatus writes an object's status if it differs. It keeps the transition times, and the conditions of other types.
func (w *GatewayWatch) SetStatus(ctx context.Context, o egress.Object, want egress.Status) error {
	w.mu.Lock()
	have := w.statuses[o.Name]
	w.mu.Unlock()
	conditions := slices.Clone(have.Conditions)
	for _, c := range want.Conditions {
		meta.SetStatusCondition(&conditions, c)
	}
	if want.Gateways == have.Gateways && reflect.DeepEqual(conditions, have.Conditions) {
		return nil
	}
	patch, err := json.Marshal(map[string]any{
		"metadata": map[string]any{"uid": o.UID}, "status": map[string]any{"gateways": want.Gateways, "conditions": conditions},
	})
	if err == nil {
		_, err = w.objects.Patch(ctx, o.Name, types.MergePatchType, patch, metav1.PatchOptions{FieldManager: fieldManager}, "status")
	}
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("write the status of EgressGateway %s: %w", o.Name, err)
	}
	return nil
}
