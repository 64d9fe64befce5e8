package apiwatch

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/internal/testscale"
)

func TestObjectIsStaleUntilListedVersionIsDelivered(t *testing.T) {
	given := map[string]string{"b": "9", "c": "12"}
	tests := []struct {
		name   string
		listed namespaceListing
		want   string
	}{
		{"same versions", namespaceListing{map[string]string{"b": "9", "c": "12"}, "20"}, ""},
		{"list older than delivered versions", namespaceListing{map[string]string{"b": "8", "c": "11"}, "12"}, ""},
		{"undelivered object", namespaceListing{map[string]string{"b": "9", "c": "12", "d": "13"}, "20"}, "d"},
		{"undelivered update", namespaceListing{map[string]string{"b": "10", "c": "12"}, "20"}, "b"},
		{"undelivered deletion", namespaceListing{map[string]string{"b": "9"}, "20"}, "c"},
		{"object created after the list", namespaceListing{map[string]string{"b": "9"}, "11"}, ""},
		{"without a version", namespaceListing{map[string]string{"b": ""}, "11"}, "b"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			l := NewDeliveredVersions()
			for name, version := range given {
				l.Put("a", name, version)
			}
			l.Put("other", "z", "1")
			want := tt.want
			if want != "" {
				want = "a/" + want
			}
			if got, _ := l.findStale(Listing{Version: tt.listed.listVersion, ByNamespace: map[string]map[string]string{"a": tt.listed.versionByName}}); got != want {
				t.Errorf("findStale = %q, want %q", got, want)
			}
		})
	}
}

// fakeAPIServer holds the resource versions of one namespace's objects, and the history of changes for replay as watch
// events.
type fakeAPIServer struct {
	mu      sync.Mutex
	version int
	objects map[string]string
	history []func(*DeliveredVersions)
}

func (s *fakeAPIServer) randomChange(r *rand.Rand) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.version++
	name, version := fmt.Sprint("p", r.IntN(4)), strconv.Itoa(s.version)
	if _, there := s.objects[name]; there && r.IntN(3) == 0 {
		delete(s.objects, name)
		s.history = append(s.history, func(l *DeliveredVersions) { l.Delete("a", name) })
		return
	}
	s.objects[name] = version
	s.history = append(s.history, func(l *DeliveredVersions) { l.Put("a", name, version) })
}

func (s *fakeAPIServer) listVersions(context.Context) (Listing, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	version := strconv.Itoa(s.version)
	now := Listing{ByNamespace: map[string]map[string]string{}, Version: version, AllNamespaces: true}
	if len(s.objects) > 0 {
		now.ByNamespace["a"] = maps.Clone(s.objects)
	}
	return now, nil
}

// TestCatchUpWaitsForLaggingWatch delays watch events randomly while objects keep changing. When CatchUp returns, the
// delivered state must be at least as recent as the server's state at the time of the call.
func TestCatchUpWaitsForLaggingWatch(t *testing.T) {
	for seed := range testscale.Seeds(t, 300) {
		synctest.Test(t, func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 1))
			s := &fakeAPIServer{version: 8, objects: map[string]string{}}
			l := NewDeliveredVersions()
			for range r.IntN(12) {
				s.randomChange(r)
			}
			changesAtCall, delivered := len(s.history), 0
			done := make(chan error, 1)
			go func() { done <- l.CatchUp(t.Context(), s.listVersions) }()
			for synctest.Wait(); ; synctest.Wait() {
				select {
				case err := <-done:
					if err != nil || !deliveredIsRecent(s.history, delivered, changesAtCall) {
						t.Fatalf("seed %d: returned (%v) after %d of %d changes", seed, err, delivered, changesAtCall)
					}
					return
				default:
				}
				switch {
				case r.IntN(4) == 0 && len(s.history) < 40:
					s.randomChange(r)
				case delivered < len(s.history) && r.IntN(2) == 0:
					s.history[delivered](l)
					delivered++
				default:
					time.Sleep(time.Duration(r.IntN(500)) * time.Millisecond)
				}
			}
		})
	}
}

// deliveredIsRecent replays history[:delivered], and reports whether the result equals a state that the server had
// after at least minChanges changes. It compares states instead of counts, because an object that was created and
// deleted in the meantime need not be delivered.
func deliveredIsRecent(history []func(*DeliveredVersions), delivered, minChanges int) bool {
	have, server := NewDeliveredVersions(), NewDeliveredVersions()
	for _, change := range history[:delivered] {
		change(have)
	}
	for i := 0; ; i++ {
		if i >= minChanges && cmp.Equal(have.byNamespace, server.byNamespace) {
			return true
		}
		if i == len(history) {
			return false
		}
		history[i](server)
	}
}
