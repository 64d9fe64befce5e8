package task

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
)

// TestRunStopsDependencyTasksLast checks that a task in Run's argument needed still serves the other tasks while they
// clean up, both after cancellation and after a task fails.
func TestRunStopsDependencyTasksLast(t *testing.T) {
	broken := errors.New("broken")
	for name, failure := range map[string]error{"the context is canceled": nil, "a task fails": broken} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			requests, replies := make(chan struct{}), make(chan struct{})
			err := Run(ctx, map[string]Func{"needed": func(ctx context.Context) error {
				for {
					select {
					case <-requests:
						close(replies)
						requests = nil
					case <-ctx.Done():
						return nil
					}
				}
			}}, map[string]Func{
				"server": func(ctx context.Context) error {
					<-ctx.Done()
					close(requests)
					<-replies
					return nil
				},
				"other": func(context.Context) error { cancel(); return failure },
			})
			if !errors.Is(err, failure) {
				t.Errorf("got error %v, want %v", err, failure)
			}
		})
	}
}

func TestRunStopsAllTasksWhenDependencyTaskFails(t *testing.T) {
	broken := errors.New("broken")
	err := Run(t.Context(), map[string]Func{"needed": func(context.Context) error { return broken }},
		map[string]Func{"server": func(ctx context.Context) error { <-ctx.Done(); return nil }})
	if !errors.Is(err, broken) || !strings.Contains(err.Error(), "needed: ") {
		t.Errorf("got error %v, want %v with the name of the task", err, broken)
	}
}

func TestRunReportsCancellationOnlyFromATaskThatWasNotStopped(t *testing.T) {
	interrupted := func(ctx context.Context) error {
		<-ctx.Done()
		return fmt.Errorf("read table: %w", ctx.Err())
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := Run(ctx, map[string]Func{"needed": interrupted}, map[string]Func{"server": interrupted}); err != nil {
		t.Errorf("after a stop: got error %v, want none", err)
	}
	failing := func(context.Context) error { return context.Canceled }
	if err := Run(t.Context(), nil, map[string]Func{"server": failing}); err == nil {
		t.Error("without a stop: got no error, want the task's")
	}
}

func TestRetryBacksOffAndLogsEachFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		start, tries := time.Now(), 0
		got, err := Retry(t.Context(), slog.New(slog.NewTextHandler(&log, nil)), "port", func() (int, error) {
			if tries++; tries < 10 {
				return 0, errors.New("in use")
			}
			return 7, nil
		})
		if got != 7 || err != nil {
			t.Errorf("got %d, %v; want 7", got, err)
		}
		// The delays are 50, 100, ... 3,200 ms, and then the 5 s maximum twice.
		if elapsed, want := time.Since(start), 127*50*time.Millisecond+10*time.Second; elapsed != want {
			t.Errorf("took %s, want %s", elapsed, want)
		}
		if n := strings.Count(log.String(), "resource=port"); n != 9 {
			t.Errorf("%d failures in the log, want 9:\n%s", n, &log)
		}
	})
}

func TestRetryStopsWhenContextIsDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		start := time.Now()
		_, err := Retry(ctx, slog.New(slog.DiscardHandler), "port", func() (int, error) { return 0, errors.New("in use") })
		if !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != time.Minute {
			t.Errorf("got %v after %s, want DeadlineExceeded after a minute", err, time.Since(start))
		}
		if err := IgnoreCanceled(ctx, err); err != nil {
			t.Errorf("IgnoreCanceled with an expired context: got %v, want nil", err)
		}
		if broken := errors.New("broken"); !errors.Is(IgnoreCanceled(t.Context(), broken), broken) {
			t.Error("IgnoreCanceled dropped an error although the context is live")
		}
	})
}

func TestBackoffDoublesUpToLimitAndResets(t *testing.T) {
	b := Backoff{Initial: time.Second, Max: 3 * time.Second}
	got := []time.Duration{b.Next(), b.Next(), b.Next(), b.Next()}
	b.Reset()
	got = append(got, b.Next())
	want := []time.Duration{time.Second, 2 * time.Second, 3 * time.Second, 3 * time.Second, time.Second}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

// TestSignalDeliversLastNotification checks that early and late subscribers receive the last notification, and that an
// idle subscriber does not block Notify.
func TestSignalDeliversLastNotification(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Signal
		early, idle := s.Subscribe(), s.Subscribe()
		received := 0
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			for {
				select {
				case <-early:
					received++
				case <-ctx.Done():
					return
				}
			}
		}()
		for want := range 3 {
			synctest.Wait()
			if received != want {
				t.Errorf("received %d times, want %d", received, want)
			}
			s.Notify()
		}
		cancel()
		synctest.Wait()
		late := s.Subscribe()
		if len(idle) != 1 || len(late) != 1 {
			t.Errorf("got %d and %d pending notifications, want 1 each", len(idle), len(late))
		}
	})
}

func TestFutureReturnsValueAfterSet(t *testing.T) {
	var f Future[int]
	seven := 7
	if f.Get() != nil {
		t.Error("got a value before Set, want nil")
	}
	go f.Set(&seven)
	<-f.Done()
	if got := f.Get(); got != &seven {
		t.Errorf("got %v, want %v", got, &seven)
	}
}
