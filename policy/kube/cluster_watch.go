package kube

import (
	"context"
	"fmt"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	policyv1alpha2 "sigs.k8s.io/network-policy-api/apis/v1alpha2"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/kube/crdwatch"
	"github.com/kithnet/kith/policy"
)

// ClusterWatch watches ClusterNetworkPolicies in the newest API version that is served. If the CRD is not installed, it
// reports no policies and starts watching once the CRD appears.
type ClusterWatch struct {
	watch *crdwatch.Watch[*unstructured.Unstructured]
	sink  func([]Change)
	// last fully decoded version of each policy, by name; used only by handleChanges
	lastDecoded map[string]decodedPolicy
}

// decodedPolicy is the last version of a ClusterNetworkPolicy that could be decoded completely, translated to the
// policy model.
type decodedPolicy struct {
	uid    types.UID
	policy policy.Policy
}

// NewClusterWatch returns a ClusterWatch that calls sink from one goroutine at a time. The changes of one call must
// take effect together. Run starts the watch.
func NewClusterWatch(client dynamic.Interface, sink func([]Change)) *ClusterWatch {
	w := &ClusterWatch{sink: sink, lastDecoded: map[string]decodedPolicy{}}
	w.watch = crdwatch.New(client, crdwatch.Kind[*unstructured.Unstructured]{
		Resource: schema.GroupResource{Group: ClusterGroup, Resource: apiwatch.ClusterNetworkPolicies}, Versions: ClusterVersions(),
		Parse:    func(u *unstructured.Unstructured) *unstructured.Unstructured { u.SetManagedFields(nil); return u },
		OnChange: w.handleChanges,
	})
	return w
}

func (w *ClusterWatch) handleChanges(put []*unstructured.Unstructured, deleted []string) {
	var changes []Change
	for _, u := range put {
		changes = append(changes, w.translate(u))
	}
	for _, name := range deleted {
		delete(w.lastDecoded, name)
		changes = append(changes, Change{Name: policy.Name{Name: name}})
	}
	if len(changes) > 0 {
		w.sink(changes)
	}
}

// translate returns the change for an added or updated object, with any validation problems.
//
// If part of the object does not match the supported schema, the previous version of the policy stays in effect, so
// that a CRD upgrade cannot cut off a running cluster. If there is no previous version, as after an agent restart, the
// policy fails closed (see translateUnstructured). Waiting until all objects can be decoded would also be safe, but one
// bad object would then block all other policies and all new pods on the node.
func (w *ClusterWatch) translate(u *unstructured.Unstructured) Change {
	p, decodeProblems, problems := translateUnstructured(u)
	before, known := w.lastDecoded[u.GetName()]
	switch {
	case len(decodeProblems) == 0:
		w.lastDecoded[u.GetName()] = decodedPolicy{u.GetUID(), p}
	case known && before.uid == u.GetUID():
		// keep the new mode and enforcement window: they come from annotations, which can always be decoded
		annotated := p
		p, problems = before.policy, decodeProblems
		p.Mode, p.Window = annotated.Mode, annotated.Window
		p.OnTrial = annotated.OnTrial
		for i := range problems {
			problems[i].Message += ": the previous version of the policy remains in effect"
		}
	}
	return Change{Name: p.Key(), UID: string(u.GetUID()), Put: &p, Problems: problems, ClusterPolicy: &ClusterPolicyState{
		Name: u.GetName(), UID: string(u.GetUID()), ResourceVersion: u.GetResourceVersion(), Generation: u.GetGeneration(),
		Problems: problems, Conditions: readConditions(u), Audited: p.InAudit(""), Window: p.Window,
	}}
}

// Run watches until ctx is canceled.
func (w *ClusterWatch) Run(ctx context.Context) error { return w.watch.Run(ctx) }

// HasSynced reports whether the sink has received the initial list of policies, or the CRD was found to be missing.
func (w *ClusterWatch) HasSynced() bool { return w.watch.HasSynced() }

// CatchUp blocks until the sink has received every policy change that the API server had at the time of the call. The
// pod argument is ignored, because ClusterNetworkPolicies are not namespaced.
func (w *ClusterWatch) CatchUp(ctx context.Context, _ identity.PodKey) error {
	return w.CatchUpAll(ctx)
}

// CatchUpAll blocks until the sink has received the current version of every ClusterNetworkPolicy.
func (w *ClusterWatch) CatchUpAll(ctx context.Context) error {
	return wrapWatchBehind(w.watch.CatchUp(ctx))
}

// SetStatus writes a policy's conditions. It returns nil without writing if the policy was changed or deleted since s
// was computed, because the watch will then trigger a new write.
func (w *ClusterWatch) SetStatus(ctx context.Context, s StatusUpdate) error {
	status, err := runtime.DefaultUnstructuredConverter.ToUnstructured(&policyv1alpha2.ClusterNetworkPolicyStatus{Conditions: s.Conditions})
	if err != nil {
		return fmt.Errorf("encode status of cluster network policy %s: %w", s.Name, err)
	}
	return w.watch.ApplyStatus(ctx, &unstructured.Unstructured{Object: map[string]any{
		"kind": "ClusterNetworkPolicy", "metadata": map[string]any{"name": s.Name, "resourceVersion": s.ResourceVersion}, "status": status,
	}})
}
