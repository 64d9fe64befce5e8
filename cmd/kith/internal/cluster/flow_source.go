package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kithnet/kith/cmd/kith/internal/input"
	"github.com/kithnet/kith/policy/flow"
)

// FlowSource selects recorded flows: those in File or, if File is empty, those that the agents retain.
type FlowSource struct {
	File  string
	Since time.Duration // maximum age of a record; 0 for no limit
	// SinceTime, if not zero, is the time of the oldest record to use. It takes precedence over Since.
	SinceTime time.Time
}

// Start returns the time of the oldest record to use, or zero for no limit.
func (f FlowSource) Start() time.Time {
	if f.SinceTime.IsZero() && f.Since > 0 {
		return time.Now().Add(-f.Since)
	}
	return f.SinceTime
}

// Records returns the flows, and a message for each node that did not respond. k may be nil if f.File is set.
func (f FlowSource) Records(ctx context.Context, k *Client) (all []flow.Record, missing []string, err error) {
	since := f.Start()
	if f.File != "" {
		all, err = input.Flows(f.File)
		return slices.DeleteFunc(all, func(r flow.Record) bool { return r.Time.Before(since) }), nil, err
	}
	agents, err := k.Agents(ctx)
	if err != nil {
		return nil, nil, err
	}
	all, failed := k.AllRecords(ctx, agents, flow.Query{Since: since})
	for i, err := range failed {
		if err != nil {
			missing = append(missing, fmt.Sprintf("%s is not responding: %v", agents[i].Node, err))
		}
	}
	return all, missing, ctx.Err()
}
