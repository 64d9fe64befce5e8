package uibackend

import (
	"context"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/flow"
)

// openPollInterval is how often Follow lists the open connections. It is below the page's shortest time range.
const openPollInterval = 4 * time.Minute

// Follow passes on every record that the agents have, and then the new ones. It also reports the open connections,
// because a pooled connection may be older than every record.
func (b *Backend) Follow(ctx context.Context, onRecord func(flow.Record)) {
	add := func(r flow.Record) {
		if !r.Open || r.Protocol != "UDP" { // a conntrack entry does not show whether a UDP exchange has ended
			onRecord(r)
		}
	}
	var poller sync.WaitGroup
	defer poller.Wait()
	poller.Go(func() {
		for b.noLiveFlows == "" && task.Sleep(ctx, openPollInterval) {
			// The monitor reports the agents that do not respond.
			recent, _ := cluster.FlowSource{Only: cluster.FromAgents, SinceTime: time.Now()}.Read(ctx, b.Client)
			for _, r := range recent.Records {
				if r.Open && !r.Derived {
					add(r)
				}
			}
		}
	})
	b.run(ctx, b, add)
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
