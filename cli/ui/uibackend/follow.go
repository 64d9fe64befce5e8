package uibackend

import (
	"context"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/policy/flow"
)

// Follow passes on every record that the agents have, and then the new ones. It also reports the open connections,
// because a pooled connection may be older than every record.
func (b *Backend) Follow(ctx context.Context, onRecord func(flow.Record)) {
	b.run(ctx, b, func(r flow.Record) {
		if !r.Open || r.Protocol != "UDP" { // a conntrack entry does not show whether a UDP exchange has ended
			onRecord(r)
		}
	})
}

// probe sends a small request that reaches the API server's storage. A refusal by RBAC is an answer too.
func (b *Backend) probe(ctx context.Context) error {
	err := b.API.CoreV1().RESTClient().Get().Resource("namespaces").Name(b.DefaultNamespace).MaxRetries(0).Do(ctx).Error()
	if apierrors.IsForbidden(err) || apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

func (b *Backend) agents(ctx context.Context) ([]cluster.Agent, error) {
	if b.noLiveFlows != "" {
		return nil, nil
	}
	return b.Agents(ctx)
}
