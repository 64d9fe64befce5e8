package apiwatch

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/internal/kithtest/testscale"
)

// TestCatchUpWaitsForLaggingWatch changes objects before and during CatchUp. When it returns, the store must have a
// state that the server had since the call. The watch trickles, so that the store does not change while the test reads
// it: a store that equals the server by coincidence still passes through the states that it has missed.
func TestCatchUpWaitsForLaggingWatch(t *testing.T) {
	for seed := range testscale.Seeds(t, 100) {
		synctest.Test(t, func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 1))
			server, informer, _ := startInformer(t, 3)
			server.do(func() { server.faults.trickles = true })
			change := func() {
				server.write([]watch.EventType{watch.Modified, watch.Deleted}[r.IntN(2)], strconv.Itoa(r.IntN(3)))
			}
			for range r.IntN(4) {
				change()
			}
			recent, result := map[string]bool{server.digest(): true}, make(chan string, 1)
			go func() {
				if err := CatchUp(t.Context(), informer.Source, server, Scope{}); err != nil {
					t.Errorf("seed %d: %v", seed, err)
				}
				result <- storeDigest(informer)
			}()
			for range r.IntN(6) {
				time.Sleep(300 * time.Millisecond)
				change()
				recent[server.digest()] = true
			}
			if !recent[<-result] {
				t.Errorf("seed %d: got a state from before the call", seed)
			}
		})
	}
}

func TestCatchUpWaitsForListAfterRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, informer, _ := startInformer(t, 3)
		server.do(func() { server.log = server.log[:10] })
		err := CatchUp(t.Context(), informer.Source, server, Scope{})
		if got := len(informer.List()); err != nil || got != 10 {
			t.Errorf("got %v with %d objects, want nil with the 10 restored ones", err, got)
		}
	})
}

func TestCatchUpNoticesRestoreThatHasOvertakenTheStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, informer := startLargeInformer(t, 1000, serverFaults{})
		server.do(func() { server.log = append(server.log[:10], make([]watch.Event, 2000)...); server.restart() })
		time.AfterFunc(10*time.Second, func() { server.write(watch.Modified, "1") })
		err := CatchUp(t.Context(), informer.Source, server, Scope{})
		if got := len(informer.List()); err != nil || got != 10 {
			t.Errorf("got %v with %d objects, want nil with the 10 restored ones", err, got)
		}
	})
}

func TestCatchUpEndsBackoffOfRejectedWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, informer := startLargeInformer(t, 1000, serverFaults{watchErr: apierrors.NewUnauthorized("expired")})
		time.Sleep(5 * time.Minute)
		server.do(func() { server.faults = serverFaults{} })
		server.write(watch.Added, "new")
		start := time.Now()
		if err := CatchUp(t.Context(), informer.Source, server, Scope{}); err != nil || time.Since(start) > time.Second {
			t.Errorf("got %v after %v, want nil within a second", err, time.Since(start))
		}
	})
}

func TestCatchUpHastensListOfFrozenWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, informer := startLargeInformer(t, 3000, serverFaults{dropsEvents: true})
		server.write(watch.Added, "new")
		time.Sleep(maxPeriod / 2)
		if err := CatchUp(t.Context(), informer.Source, server, Scope{}); err != nil {
			t.Error(err)
		}
	})
}

func TestCatchUpEndsIfItsTargetIsLostInRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, informer, _ := startInformer(t, 3)
		server.write(watch.Added, "lost")
		time.AfterFunc(time.Millisecond, func() { server.do(func() { server.log = server.log[:10] }) })
		if err := CatchUp(t.Context(), informer.Source, server, Scope{}); err != nil {
			t.Error(err)
		}
	})
}

func TestCatchUpEndsDelayOfList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, informer := startLargeInformer(t, 200, serverFaults{watchErr: apierrors.NewResourceExpired("too old")})
		server.do(func() { server.faults = serverFaults{} })
		server.write(watch.Deleted, "1")
		start := time.Now()
		if err := CatchUp(t.Context(), informer.Source, server, Scope{}); err != nil || time.Since(start) > firstRetryDelay {
			t.Errorf("got %v after %v, want nil within %v", err, time.Since(start), firstRetryDelay)
		}
	})
}

// TestSharedQueryStartsAfterEachCallerAndOutlivesOthers loses every third query, while half of the callers give up.
func TestSharedQueryStartsAfterEachCallerAndOutlivesOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var shared sharedQueries
		var queries atomic.Int64
		lossEnds := time.Now().Add(50 * time.Second)
		query := func(ctx context.Context) (listing, error) {
			started, answer := time.Now(), time.After(10*time.Second)
			if queries.Add(1)%3 == 0 && started.Before(lossEnds) {
				answer = nil
			}
			select {
			case <-ctx.Done():
			case <-answer:
			}
			return listing{sum: uint64(started.UnixNano())}, ctx.Err()
		}
		var callers sync.WaitGroup
		for i := range 600 {
			callers.Go(func() {
				patience, called := []time.Duration{time.Second, 20 * time.Second}[i%2], time.Now()
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				defer cancel()
				got, err := shared.do(ctx, Scope{}, query)
				if patience == time.Second && errors.Is(err, context.DeadlineExceeded) {
					return
				}
				if err != nil || got.sum < uint64(called.UnixNano()) {
					t.Errorf("caller %d: got %v from a query at %d, want a result from %d or later", i, err, got.sum, called.UnixNano())
				}
			})
			time.Sleep(100 * time.Millisecond)
		}
		callers.Wait()
		synctest.Wait()
		if queries.Load() > 60 || len(shared.byScope) > 0 {
			t.Errorf("got %d queries and %d unfinished scopes, want at most one query per second and none", queries.Load(), len(shared.byScope))
		}
	})
}
