package uibackend

import (
	"context"
	"sync"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
)

// reportCache paces the queries of all agents, however many pages are open and however long a query takes.
type reportCache struct {
	mu      sync.Mutex // held during a query, so that concurrent requests share its result
	nodes   []cluster.NodeStatus
	expires time.Time
}

// get returns the result of query, or the previous result until its cluster.QueryPause has passed. The caller must not
// modify the result.
func (c *reportCache) get(ctx context.Context, query func() ([]cluster.NodeStatus, error)) ([]cluster.NodeStatus, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Now().Before(c.expires) {
		return c.nodes, nil
	}
	nodes, err := query()
	if err == nil && ctx.Err() == nil { // a canceled query reports healthy agents as failed
		c.nodes, c.expires = nodes, time.Now().Add(cluster.QueryPause(len(nodes)))
	}
	return nodes, err
}
