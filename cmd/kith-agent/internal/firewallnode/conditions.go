package firewallnode

import (
	"context"
	"errors"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cmd/internal/nodefirewall"
	"github.com/kithnet/kith/cmd/kith-agent/internal/conditionloop"
)

// ConditionWriter holds what WriteConditions needs.
type ConditionWriter struct {
	// IsWriter reports whether this agent is the one that writes conditions.
	IsWriter func() bool
	// Reports returns each node's last [Controller.Report]. ReportsChanged receives when one has changed.
	Reports        func() map[string]string
	ReportsChanged <-chan struct{}
	Set            func(context.Context, nodefirewall.Object, []metav1.Condition) error
}

// WriteConditions keeps the objects' conditions up to date while this agent is the writer, until ctx is canceled.
func (c *Controller) WriteConditions(ctx context.Context, w ConditionWriter) error {
	return conditionloop.Loop{
		Log: c.Log, Kind: nodefirewall.Kind, ObjectsChanged: c.StatusChanged.Subscribe(), ReportsChanged: w.ReportsChanged,
		HasObjects: func() bool { s, _ := c.state(); return len(s.all) > 0 },
		Write:      func(ctx context.Context) error { return c.writeConditions(ctx, w) },
	}.Run(ctx)
}

func (c *Controller) writeConditions(ctx context.Context, w ConditionWriter) (err error) {
	s, _ := c.state()
	if len(s.all) == 0 || !w.IsWriter() {
		return nil
	}
	var nodes []nodefirewall.ReportingNode
	reports, live := w.Reports(), c.LiveNodes()
	for _, n := range c.Nodes(nil) {
		nodes = append(nodes, nodefirewall.ReportingNode{Name: n.Name, Labels: n.Labels, Report: reports[n.Name], Live: slices.Contains(live, n.Name)})
	}
	conditions := nodefirewall.Conditions(s.all, nodes, s.network, time.Now())
	for _, o := range s.all {
		err = errors.Join(err, w.Set(ctx, o, conditions[o.Name]))
	}
	return err
}
