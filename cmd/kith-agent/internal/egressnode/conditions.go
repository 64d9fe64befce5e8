package egressnode

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kithnet/kith/internal/egress"
	"github.com/kithnet/kith/task"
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

const (
	// conditionDelay lets the reports of other nodes about the same change arrive before conditions are written.
	conditionDelay = time.Second
	// writerPollInterval is how soon an agent notices that it has become the writer, or retries a failed write.
	writerPollInterval = 5 * time.Second
)

// WriteConditions keeps the objects' statuses up to date while this agent is the writer, until ctx is canceled.
func (c *Controller) WriteConditions(ctx context.Context, w ConditionWriter) error {
	changed, logged := c.StatusChanged.Subscribe(), ""
	for {
		var poll <-chan time.Time
		reportsChanged := w.ReportsChanged
		if len(c.state().Objects) > 0 {
			poll = task.Beat(writerPollInterval)
		} else {
			reportsChanged = nil
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-reportsChanged:
		case <-poll:
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(conditionDelay):
		}
		if err := c.writeStatuses(ctx, w); err == nil {
			logged = ""
		} else if ctx.Err() == nil && err.Error() != logged {
			logged = err.Error()
			c.Log.Warn("failed to update EgressGateway conditions; retrying", "error", err)
		}
	}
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
