// Package writer decides when the status conditions of one kind of object are written.
//
// Invariants:
//   - Without objects, no timer runs and reports are ignored.
//   - Each side of a partition elects a writer. A writer that reaches at most half of the nodes does not insist on its
//     conditions, so that the writers do not keep overwriting each other. It still writes each change, because the
//     other agents may be dead.
//
// Out of scope: electing the writer, and computing the conditions.
package writer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/conditions"
)

const (
	// quietPeriod is how long objects and reports must be unchanged before a write. It lets all nodes report a change.
	quietPeriod = time.Second
	// maxDelay limits the wait for a quiet period, so that constant changes cannot keep outdated conditions in place.
	maxDelay = 5 * time.Second
	// pollInterval is how soon an agent notices a dead agent or its own election, or retries a failed write.
	pollInterval = 5 * time.Second
	// minorityRepeatInterval is how often a writer without a majority restores conditions that were overwritten.
	minorityRepeatInterval = 5 * time.Minute
)

// Kind is one kind of object that has conditions.
type Kind struct {
	Name       string
	Changed    <-chan struct{} // receives when the objects have changed
	HasObjects func() bool
	// Updates returns the objects' desired statuses. It may omit those that are up to date.
	Updates func([]conditions.Node) []conditions.Update
}

// Loop writes conditions after each change, and regularly while there are objects.
type Loop struct {
	Log  *slog.Logger
	Kind Kind
	// Nodes returns the nodes, sorted by name, or false if this agent must not write now.
	Nodes          func() ([]conditions.Node, bool)
	ReportsChanged <-chan struct{}

	written      map[string]string // the conditions last written, by UID
	writtenSince time.Time         // when written was last emptied
}

// Run runs until ctx is canceled.
func (l *Loop) Run(ctx context.Context) {
	for logged := ""; l.awaitChange(ctx) && l.awaitQuiet(ctx); {
		if err := l.write(ctx); err == nil {
			logged = ""
		} else if ctx.Err() == nil && err.Error() != logged {
			logged = err.Error()
			l.Log.Warn("failed to update conditions; retrying", "kind", l.Kind.Name, "error", err)
		}
	}
}

// awaitChange waits until the conditions may be outdated. It returns false if ctx is canceled.
func (l *Loop) awaitChange(ctx context.Context) bool {
	var poll <-chan time.Time
	var reportsChanged <-chan struct{}
	if l.Kind.HasObjects() {
		poll, reportsChanged = task.AfterAligned(pollInterval), l.ReportsChanged
	}
	select {
	case <-ctx.Done():
	case <-l.Kind.Changed:
	case <-reportsChanged:
	case <-poll:
	}
	return ctx.Err() == nil
}

// awaitQuiet waits for the end of a burst of changes. It returns false if ctx is canceled.
func (l *Loop) awaitQuiet(ctx context.Context) bool {
	for deadline := time.After(maxDelay); ; {
		select {
		case <-l.Kind.Changed:
			continue
		case <-l.ReportsChanged:
			continue
		case <-ctx.Done():
		case <-deadline:
		case <-time.After(quietPeriod):
		}
		return ctx.Err() == nil
	}
}

func (l *Loop) write(ctx context.Context) (all error) {
	if !l.Kind.HasObjects() {
		return nil
	}
	nodes, writes := l.Nodes()
	if !writes || conditions.MajorityIsLive(nodes) || time.Since(l.writtenSince) > minorityRepeatInterval {
		l.written, l.writtenSince = map[string]string{}, time.Now()
	}
	if !writes {
		return nil
	}
	for _, u := range l.Kind.Updates(nodes) {
		var text string
		for _, c := range u.Conditions {
			text += fmt.Sprintln(c.ObservedGeneration, c.Status, c.Reason, c.Message)
		}
		if l.written[u.UID] == text {
			continue
		}
		if err := u.Write(ctx); err != nil {
			all = errors.Join(all, err)
		} else {
			l.written[u.UID] = text
		}
	}
	return all
}
