package kube

import (
	"context"
	"log/slog"

	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/metadata"

	"github.com/kithnet/kith/internal/egress"
	egresskube "github.com/kithnet/kith/internal/egress/kube"
)

// GatewayWatch watches EgressGateways. Its field InUse must be set before Run.
//
// Deprecated: The watch is internal to the agent. This type only forwards to internal/egress/kube.
type GatewayWatch egresskube.Watch

// NewGatewayWatch returns a GatewayWatch. It calls onChange for each change of a spec.
//
// Deprecated: See [GatewayWatch].
func NewGatewayWatch(objects dynamic.Interface, meta metadata.Interface, _ *slog.Logger, onChange func()) (*GatewayWatch, error) {
	return (*GatewayWatch)(egresskube.NewWatch(objects, meta, onChange)), nil
}

func (w *GatewayWatch) inner() *egresskube.Watch { return (*egresskube.Watch)(w) }

// List returns the current objects, oldest first. The caller must not modify the result.
func (w *GatewayWatch) List() []egress.Object { return w.inner().List() }

// Run watches until ctx is canceled.
func (w *GatewayWatch) Run(ctx context.Context) error { return w.inner().Run(ctx) }

// Forbidden returns the error of the last list if RBAC denied it, and otherwise nil.
func (w *GatewayWatch) Forbidden() error { return w.inner().Forbidden() }

// HasSynced reports whether List is complete, as far as this agent can find out.
func (w *GatewayWatch) HasSynced() bool { return w.inner().HasSynced() }

// CatchUpAll blocks until List has the current version of every EgressGateway, and onChange has returned for it.
func (w *GatewayWatch) CatchUpAll(ctx context.Context) error { return w.inner().CatchUpAll(ctx) }

// SetStatus writes an object's status if it differs.
func (w *GatewayWatch) SetStatus(ctx context.Context, o egress.Object, want egress.Status) error {
	return w.inner().SetStatus(ctx, o, want)
}
