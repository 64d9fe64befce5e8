package kube

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"
)

// TestStatusWriterPollsRarelyWhenIdle also checks that conditions are written within three seconds of a change.
func TestStatusWriterPollsRarelyWhenIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		object := Object{Name: "a", UID: "1", Generation: 1}
		var policies []Object
		polls, writes := 0, 0
		w := NewStatusWriter(slog.New(slog.DiscardHandler), func() []Object { polls++; return policies },
			func() map[string]string { return map[string]string{"n": "x"} }, func(context.Context, Status) error { writes++; return nil })
		changed, done := make(chan struct{}), make(chan struct{})
		go func() { w.Run(ctx, changed, nil); close(done) }()
		time.Sleep(time.Minute)
		synctest.Wait()
		if polls > 13 {
			t.Errorf("got %d polls in a minute without policies, want at most 13", polls)
		}
		policies = []Object{object}
		changed <- struct{}{}
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if writes == 0 {
			t.Error("conditions are not written three seconds after a change")
		}
		cancel()
		<-done
	})
}

// TestDigestIsPublishedRightAfterCommit checks that a new policy digest does not wait for the periodic republish.
func TestDigestIsPublishedRightAfterCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		var applied AppliedPolicies
		var published []string
		done := make(chan error)
		go func() {
			done <- applied.Publish(ctx, func(_ context.Context, digest string) error {
				published = append(published, digest)
				return nil
			})
		}()
		time.Sleep(debounceDelay)
		applied.Written()
		synctest.Wait()
		if len(published) != 1 || published[0] != applied.Digest() {
			t.Errorf("published %q, want %q once", published, applied.Digest())
		}
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}
