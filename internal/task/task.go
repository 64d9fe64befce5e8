// Package task runs the long-lived goroutines of a process as a group, and provides the retries, signals and timers
// that they share.
//
// Each task is a Func. It runs until its context is canceled, or returns an error that stops the whole group.
package task

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"golang.org/x/sync/errgroup"
)

// Func is a long-lived task. It returns when ctx is canceled, or with an error that stops its group.
type Func func(ctx context.Context) error

// Run runs all tasks in needed and tasks, which are keyed by name, until ctx is canceled or a task fails. The tasks in
// needed are stopped last, after all other tasks have returned, so that the other tasks can still use them while
// cleaning up. A task that is stopped in the middle of an operation may return context.Canceled, which is no failure.
func Run(ctx context.Context, dependencies, tasks map[string]Func) error {
	g, ctx := errgroup.WithContext(ctx)
	dependencyCtx, stopDependencies := context.WithCancel(context.WithoutCancel(ctx))
	defer stopDependencies()
	var others sync.WaitGroup
	start := func(ctx context.Context, name string, t Func, onExit func()) {
		g.Go(func() error {
			defer onExit()
			err := t(ctx)
			wasStopped := ctx.Err() != nil && errors.Is(err, context.Canceled)
			if err == nil || wasStopped {
				return nil
			}
			return fmt.Errorf("%s: %w", name, err)
		})
	}
	for name, t := range dependencies {
		start(dependencyCtx, name, t, func() {})
	}
	for name, t := range tasks {
		others.Add(1)
		start(ctx, name, t, others.Done)
	}
	others.Wait()
	stopDependencies()
	return g.Wait()
}

// Retry calls try until it succeeds or ctx is canceled, and logs each failure under the given resource name. It waits
// between attempts according to the default Backoff.
func Retry[T any](ctx context.Context, log *slog.Logger, resource string, try func() (T, error)) (T, error) {
	for backoff := (Backoff{}); ; {
		value, err := try()
		if err == nil {
			return value, nil
		}
		delay := backoff.Next()
		log.Warn("resource is unavailable; retrying", "resource", resource, "retry", delay, "error", err)
		if !Sleep(ctx, delay) {
			return value, ctx.Err()
		}
	}
}

// IgnoreCanceled returns nil if ctx is done, and err otherwise.
func IgnoreCanceled(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}
