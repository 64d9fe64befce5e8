package egressnode

import (
	"context"
	"errors"
	"slices"

	"github.com/kithnet/kith/cmd/kith-agent/internal/conditionloop"
	"github.com/kithnet/kith/internal/egress"
)

// ConditionWriter holds what WriteConditions needs.
type ConditionWriter struct {
	// IsWriter reports whether this agent is the one that writes conditions.
	IsWriter func() bool
	// Reports and Live return the fields of egress.Cluster. ReportsChanged receives when a report has changed.
	Reports        func() map[string]string
	Live           func() []string
	ReportsChanged <-chan struct{}
	SetStatus      func(context.Context, egress.Object, egress.Status) error
}

// WriteConditions keeps the objects' statuses up to date while this agent is the writer, until ctx is canceled.
func (c *Controller) WriteConditions(ctx context.Context, w ConditionWriter) error {
	return conditionloop.Loop{
		Log: c.Log, Kind: "EgressGateway", ObjectsChanged: c.StatusChanged.Subscribe(), ReportsChanged: w.ReportsChanged,
		HasObjects: func() bool { return len(c.state().Objects) > 0 },
		Write:      func(ctx context.Context) error { return c.writeStatuses(ctx, w) },
	}.Run(ctx)
}

func (c *Controller) writeStatuses(ctx context.Context, w ConditionWriter) (err error) {
	rules := c.state().Rules
	if _, known := c.Report(); !known || len(rules.Objects) == 0 || !w.IsWriter() {
		return nil
	}
	cluster := egress.Cluster{Reports: w.Reports(), Live: w.Live()}
	for _, p := range c.Probes() {
		if !p.Responsive.IsZero() { // even while gossip is partitioned
			cluster.Live = append(cluster.Live, p.Node)
		}
	}
	c.mu.Lock()
	cluster.Paths = c.paths
	// Pings detect a dead gateway sooner than gossip.
	cluster.Live = slices.DeleteFunc(cluster.Live, func(node string) bool { return c.liveness[node] != nil && c.liveness[node].Health == egress.Down })
	c.mu.Unlock()
	for i, status := range egress.Statuses(rules, cluster) {
		err = errors.Join(err, w.SetStatus(ctx, rules.Objects[i], status))
	}
	return err
}
