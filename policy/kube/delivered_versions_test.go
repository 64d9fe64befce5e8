package kube

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	metadatafake "k8s.io/client-go/metadata/fake"
	kubetesting "k8s.io/client-go/testing"

	"github.com/kithnet/kith/identity"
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
			l := newDeliveredVersions()
			for name, version := range given {
				l.put("a", name, version)
			}
			l.put("other", "z", "1")
			want := tt.want
			if want != "" {
				want = "a/" + want
			}
			if got, _ := l.findStale(listResult{byNamespace: map[string]namespaceListing{"a": tt.listed}}); got != want {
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
	history []func(*deliveredVersions)
}

func (s *fakeAPIServer) randomChange(r *rand.Rand) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.version++
	name, version := fmt.Sprint("p", r.IntN(4)), strconv.Itoa(s.version)
	if _, there := s.objects[name]; there && r.IntN(3) == 0 {
		delete(s.objects, name)
		s.history = append(s.history, func(l *deliveredVersions) { l.delete("a", name) })
		return
	}
	s.objects[name] = version
	s.history = append(s.history, func(l *deliveredVersions) { l.put("a", name, version) })
}

func (s *fakeAPIServer) listVersions(context.Context) (listResult, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	version := strconv.Itoa(s.version)
	now := listResult{byNamespace: map[string]namespaceListing{}, listVersion: version, allNamespaces: true}
	if len(s.objects) > 0 {
		now.byNamespace["a"] = namespaceListing{maps.Clone(s.objects), version}
	}
	return now, nil
}

// TestCatchUpWaitsForLaggingWatch delays watch events randomly while objects keep changing. When catchUp returns, the
// delivered state must be at least as recent as the server's state at the time of the call.
func TestCatchUpWaitsForLaggingWatch(t *testing.T) {
	for seed := range uint64(300) {
		synctest.Test(t, func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 1))
			s := &fakeAPIServer{version: 8, objects: map[string]string{}}
			l := newDeliveredVersions()
			for range r.IntN(12) {
				s.randomChange(r)
			}
			changesAtCall, delivered := len(s.history), 0
			done := make(chan error, 1)
			go func() { done <- l.catchUp(t.Context(), s.listVersions) }()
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
func deliveredIsRecent(history []func(*deliveredVersions), delivered, minChanges int) bool {
	have, server := newDeliveredVersions(), newDeliveredVersions()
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

func TestCatchUpFailsOnTimeoutOrListError(t *testing.T) {
	client, names := fake.NewClientset(), newFakeMetadataClient()
	w, err := New(client, names, func(Change) {})
	if err != nil {
		t.Fatal(err)
	}
	pod := identity.PodKey{Namespace: "a", Name: "b"}
	one := &metav1.PartialObjectMetadata{ObjectMeta: metav1.ObjectMeta{Namespace: "a", Name: "b", ResourceVersion: "7"}}
	// the list type that the fake metadata client expects
	list := metav1.List{Items: []runtime.RawExtension{{Object: one}}}
	list.ResourceVersion = "8"
	var listErr error
	names.PrependReactor("list", "networkpolicies", func(kubetesting.Action) (bool, runtime.Object, error) {
		if listErr != nil {
			return true, nil, listErr
		}
		return true, &list, nil
	})
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := w.CatchUp(ctx, pod); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("undelivered policy: got %v, want DeadlineExceeded", err)
	}
	w.store.delivered.put("a", "b", "7")
	if err := w.CatchUp(t.Context(), pod); err != nil {
		t.Errorf("everything delivered: got %v, want nil", err)
	}
	if actions := client.Actions(); len(actions) > 0 {
		t.Errorf("got requests for full objects %v, want only metadata", actions)
	}
	listErr = errors.New("away")
	if err := w.CatchUp(t.Context(), pod); !errors.Is(err, listErr) {
		t.Errorf("failing list: got %v, want the list's error", err)
	}
}

// newFakeMetadataClient returns a fake metadata client without objects.
func newFakeMetadataClient() *metadatafake.FakeMetadataClient {
	scheme := metadatafake.NewTestScheme()
	if err := metav1.AddMetaToScheme(scheme); err != nil {
		panic(err)
	}
	return metadatafake.NewSimpleMetadataClient(scheme)
}
