// Package conditionloop schedules the writing of status conditions that depend on the reports of all nodes.
//
// Invariant: without objects, no timer runs and reports are ignored.
//
// Out of scope: electing the writer, and computing the conditions.
package conditionloop

import (
	"context"
	"log/slog"
	"time"

	"github.com/kithnet/kith/task"
)

const (
	// writeDelay lets the reports of other nodes about the same change arrive before conditions are written.
	writeDelay = time.Second
	// pollInterval is how soon an agent notices that it has become the writer, or retries a failed write.
	pollInterval = 5 * time.Second
)

// Loop calls Write after each change, and regularly while there are objects.
type Loop struct {
	Log                            *slog.Logger
	Kind                           string // of the objects
	ObjectsChanged, ReportsChanged <-chan struct{}
	HasObjects                     func() bool
	Write                          func(context.Context) error
}

// Run runs until ctx is canceled.
func (l Loop) Run(ctx context.Context) error {
	for logged := ""; ; {
		var poll <-chan time.Time
		var reportsChanged <-chan struct{}
		if l.HasObjects() {
			poll, reportsChanged = task.Beat(pollInterval), l.ReportsChanged
		}
		select {
		case <-ctx.Done():
			return nil
		case <-l.ObjectsChanged:
		case <-reportsChanged:
		case <-poll:
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(writeDelay):
		}
		if err := l.Write(ctx); err == nil {
			logged = ""
		} else if ctx.Err() == nil && err.Error() != logged {
			logged = err.Error()
			l.Log.Warn("failed to update conditions; retrying", "kind", l.Kind, "error", err)
		}
	}
}
