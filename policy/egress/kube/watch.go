// Package kube reads EgressGateways from the API server, and writes their status.
//
// Invariant: a denied list keeps the known objects. If none are known, it counts as an empty list only while there is
// no evidence that the cluster has EgressGateways.
//
// Out of scope: validating the objects and computing their status (policy/egress).
package kube

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/metadata"

	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/kube/crdwatch"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/egress"
)

// Watch watches EgressGateways. If their CRD is not installed, it reports none and starts watching once the CRD
// appears.
type Watch struct {
	// InUse reports whether there is evidence that the cluster has EgressGateways. Without evidence, an agent whose
	// RBAC role predates the kind may run as if there were none. It must be set before Run.
	InUse func() bool

	watch    *crdwatch.Watch[egress.EgressGateway]
	onChange func()
	parsed   []egress.EgressGateway // used only by handleChanges

	mu       sync.Mutex
	resolved []egress.EgressGateway
}

// NewWatch returns a Watch. It calls onChange for each change of a spec.
func NewWatch(objects dynamic.Interface, meta metadata.Interface, onChange func()) *Watch {
	w := &Watch{onChange: onChange}
	w.watch = crdwatch.New(objects, crdwatch.Kind[egress.EgressGateway]{
		Resource: schema.GroupResource{Group: "kith.network", Resource: apiwatch.EgressGateways}, Versions: []string{"v1alpha1"},
		Parse: parseGateway, OnChange: w.handleChanges, Metadata: meta,
	})
	return w
}

// parseGateway converts an EgressGateway. A field that does not match the schema counts as absent, and rejects the
// object.
func parseGateway(u *unstructured.Unstructured) egress.EgressGateway {
	fields, _ := u.Object["spec"].(map[string]any)
	var undecodable []string
	list := func(name string) []string {
		values, err := crdwatch.Decode[[]string](fields[name])
		if err != nil {
			undecodable = append(undecodable, "spec."+name)
		}
		return values
	}
	subject, _ := crdwatch.Decode[egress.Subject](fields["subject"]) // Parse rejects the zero Subject
	priority, _ := crdwatch.Decode[*int32](fields["priority"])
	o := egress.Parse(egress.Spec{
		Subject: subject, Destinations: list("destinations"), Except: list("except"), Nodes: list("nodes"), Addresses: list("addresses"),
		Priority: priority, ProbeTargets: list("probeTargets"),
	})
	if len(undecodable) > 0 {
		o.Reason, o.Message = egress.ReasonInvalid, fmt.Sprintf("%s is not a list of strings; use the CRD that is installed with Kith", undecodable[0])
	}
	o.Name, o.UID = u.GetName(), string(u.GetUID())
	o.Generation, o.Created = u.GetGeneration(), u.GetCreationTimestamp().Time
	return o
}

// handleChanges ignores changes of the status. It compares the objects instead of their generations, because an etcd
// restore lets a generation repeat with another spec.
func (w *Watch) handleChanges([]egress.EgressGateway, []string) {
	parsed, _ := w.watch.List()
	if reflect.DeepEqual(parsed, w.parsed) {
		return
	}
	w.parsed = parsed
	resolved := egress.Resolve(slices.Clone(parsed))
	w.mu.Lock()
	w.resolved = resolved
	w.mu.Unlock()
	w.onChange()
}

// List returns the result of egress.Resolve for the current objects. The caller must not modify it.
func (w *Watch) List() []egress.EgressGateway {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.resolved
}

// Run watches until ctx is canceled.
func (w *Watch) Run(ctx context.Context) error { return w.watch.Run(ctx) }

// Forbidden returns the error of the last list if RBAC denied it, and otherwise nil.
func (w *Watch) Forbidden() error { return w.watch.ForbiddenError() }

// HasSynced reports whether List is complete, as far as this agent can find out.
func (w *Watch) HasSynced() bool {
	return w.watch.HasSynced() || w.Forbidden() != nil && !w.InUse()
}

// CatchUpAll blocks until List has the current version of every EgressGateway, and onChange has returned for it. If
// the watch does not deliver that version in time, the error wraps policy.ErrWatchBehind.
func (w *Watch) CatchUpAll(ctx context.Context) error {
	err := w.watch.CatchUp(ctx)
	if apierrors.IsForbidden(err) && w.HasSynced() {
		return nil
	}
	if errors.Is(err, apiwatch.ErrBehind) {
		return fmt.Errorf("%w: %w", policy.ErrWatchBehind, err)
	}
	return err
}

// SetStatus writes an object's status if it differs. It keeps the transition times, and the conditions of other types.
func (w *Watch) SetStatus(ctx context.Context, o egress.EgressGateway, want egress.Status) error {
	return w.watch.PatchStatus(ctx, o.Name, o.UID, want.Conditions, map[string]any{"gateways": want.Gateways})
}
