package kube

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/metadata"

	"github.com/kithnet/kith/internal/apiwatch"
	"github.com/kithnet/kith/internal/crdwatch"
	"github.com/kithnet/kith/internal/egress"
)

// GatewayWatch watches EgressGateways. If their CRD is not installed, it reports none and starts watching once the CRD
// appears.
type GatewayWatch struct {
	// InUse reports whether there is evidence that the cluster has EgressGateways. Without any, an agent whose RBAC role
	// predates them may run as if there were none. It must be set before Run.
	InUse func() bool

	watch    *crdwatch.Watch[egress.Object]
	onChange func()
	parsed   []egress.Object // used only by handleChanges

	mu       sync.Mutex
	resolved []egress.Object
}

// NewGatewayWatch returns a GatewayWatch. It calls onChange for each change of a spec.
func NewGatewayWatch(objects dynamic.Interface, meta metadata.Interface, _ *slog.Logger, onChange func()) (w *GatewayWatch, err error) {
	w = &GatewayWatch{onChange: onChange}
	w.watch = crdwatch.New(objects, crdwatch.Kind[egress.Object]{
		Resource: schema.GroupResource{Group: "kith.network", Resource: apiwatch.EgressGateways}, Versions: []string{"v1alpha1"},
		Parse: parseGateway, Changed: w.handleChanges, Metadata: meta,
	})
	return w, nil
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

// handleChanges ignores changes of the status. It compares the objects instead of their generations, because an etcd
// restore lets a generation repeat with another spec.
func (w *GatewayWatch) handleChanges([]egress.Object, []string) {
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
func (w *GatewayWatch) List() []egress.Object {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.resolved
}

// Run watches until ctx is canceled.
func (w *GatewayWatch) Run(ctx context.Context) error { return w.watch.Run(ctx) }

// Forbidden returns the error of the last list if RBAC denied it, and otherwise nil.
func (w *GatewayWatch) Forbidden() error { return w.watch.Forbidden() }

// HasSynced reports whether List is complete, as far as this agent can find out.
func (w *GatewayWatch) HasSynced() bool {
	return w.watch.HasSynced() || w.Forbidden() != nil && !w.InUse()
}

// CatchUpAll blocks until List has the current version of every EgressGateway, and onChange has returned for it.
func (w *GatewayWatch) CatchUpAll(ctx context.Context) error {
	err := w.watch.CatchUp(ctx)
	if apierrors.IsForbidden(err) && w.HasSynced() {
		return nil
	}
	return markBehind(err)
}

// SetStatus writes an object's status if it differs. It keeps the transition times, and the conditions of other types.
func (w *GatewayWatch) SetStatus(ctx context.Context, o egress.Object, want egress.Status) error {
	return w.watch.PatchStatus(ctx, o.Name, o.UID, want.Conditions, map[string]string{"gateways": want.Gateways})
}
