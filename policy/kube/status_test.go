package kube

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/conditions"
	"github.com/kithnet/kith/policy/conditions/writer"
)

// TestStatusWriterPollsRarelyWhenIdle also checks that conditions are written within three seconds of a change.
func TestStatusWriterPollsRarelyWhenIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		var applied AppliedPolicies
		polls, writes := 0, 0
		loop := writer.Loop{
			Log: slog.New(slog.DiscardHandler), Kind: applied.Conditions(func(context.Context, StatusUpdate) error { writes++; return nil }),
			Nodes: func() ([]conditions.Node, bool) { polls++; return []conditions.Node{{Name: "n", Live: true}}, true },
		}
		done := make(chan struct{})
		go func() { loop.Run(ctx); close(done) }()
		time.Sleep(time.Minute)
		synctest.Wait()
		if polls > 13 {
			t.Errorf("got %d polls in a minute without policies, want at most 13", polls)
		}
		applied.Record(Change{Name: policy.Name{Name: "a"}, ClusterPolicy: &ClusterPolicyState{Name: "a", UID: "1", Generation: 1}})
		applied.MarkCommitted()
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
		applied.MarkCommitted()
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
