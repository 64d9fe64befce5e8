// Package task runs the long-lived parts of a process, and has what all of them need: to try again, to wake each other,
// and to end together.
//
// A part is a Func. It returns when its context ends, or with the error that ends the whole group. What a part does, and
// what it says to others, is its own business.
package task

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

// Func returns when ctx ends, or with the error that ends its group.
type Func func(ctx context.Context) error

// Run runs tasks, by their names, until ctx ends or one fails. Those that the others need to the very end, to undo what they
// began, end after them.
func Run(ctx context.Context, needed, tasks map[string]Func) error {
	g, ctx := errgroup.WithContext(ctx)
	last, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	var others sync.WaitGroup
	start := func(ctx context.Context, name string, t Func, ended func()) {
		g.Go(func() error {
			defer ended()
			if err := t(ctx); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			return nil
		})
	}
	for name, t := range needed {
		start(last, name, t, func() {})
	}
	for name, t := range tasks {
		others.Add(1)
		start(ctx, name, t, others.Done)
	}
	others.Wait()
	end()
	return g.Wait()
}

// Retry tries until it succeeds or ctx ends, and logs each failure. The pauses are those of a zero Backoff.
func Retry[T any](ctx context.Context, log *slog.Logger, what string, try func() (T, error)) (T, error) {
	for pauses := (Backoff{}); ; {
		value, err := try()
		if err == nil {
			return value, nil
		}
		pause := pauses.Next()
		log.Warn("resource is unavailable; retrying", "resource", what, "retry", pause, "error", err)
		select {
		case <-ctx.Done():
			return value, ctx.Err()
		case <-time.After(pause):
		}
	}
}

// IgnoreCanceled drops an error that is there only because ctx has ended.
func IgnoreCanceled(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}
