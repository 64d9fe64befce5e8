package events

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	eventsv1 "k8s.io/api/events/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	ktesting "k8s.io/client-go/testing"
)

// TestPersistentProblemCreatesOneEventPerHour checks that a problem creates an Event only if it lasts for two polls,
// and then once per hour. It also checks that an Event is retried after the API server was unreachable.
func TestPersistentProblemCreatesOneEventPerHour(t *testing.T) {
	client := fake.NewClientset()
	var apiErr error
	tries := 0
	var got []string
	client.PrependReactor("create", "events", func(action ktesting.Action) (bool, runtime.Object, error) {
		tries++
		if create, ok := action.(ktesting.CreateAction); ok && apiErr == nil {
			got = append(got, create.GetObject().(*eventsv1.Event).Note)
		}
		return true, &eventsv1.Event{}, apiErr
	})
	a, b, c := OnNode("n1", "A", "a"), OnNode("n1", "B", "b"), OnPolicy("shop", "p", "1", "R", "c")
	var now []Event
	w := Writer{Log: slog.New(slog.DiscardHandler), Client: client, Node: "n1", CurrentEvents: func() []Event { return now }}
	var m eventHistory
	allowed := true
	for i, step := range []struct {
		at            time.Duration
		problems      []Event
		apiErr        error
		limiterAllows bool
		want          string // notes of the Events that are written
		wantAttempts  int
	}{
		{0, []Event{a, OnNode("n1", "C", "")}, nil, true, "", 0},
		{1 * time.Minute, nil, nil, true, "", 0}, // problem a has cleared
		{2 * time.Minute, []Event{a, b}, nil, true, "", 0},
		{3 * time.Minute, []Event{a, b}, errors.New("away"), true, "", 1},
		{4 * time.Minute, []Event{a, b}, nil, false, "", 0},
		{5 * time.Minute, []Event{a, b}, nil, true, "a b", 2},
		{6 * time.Minute, []Event{a, b, c}, nil, true, "", 0},
		{7 * time.Minute, []Event{a, b, c}, nil, true, "c", 1},
		{8 * time.Minute, nil, nil, true, "", 0},
		{9 * time.Minute, []Event{a}, nil, true, "", 0},
		{64 * time.Minute, []Event{a}, nil, true, "", 0},
		{65 * time.Minute, []Event{a}, nil, true, "a", 1},
	} {
		now, apiErr, allowed, got, tries = step.problems, step.apiErr, step.limiterAllows, nil, 0
		w.poll(t.Context(), &m, time.Unix(0, 0).Add(step.at), func() bool { return allowed })
		if strings.Join(got, " ") != step.want || tries != step.wantAttempts {
			t.Errorf("step %d: %q in %d tries, want %q in %d", i, got, tries, step.want, step.wantAttempts)
		}
	}
}

// TestOneNamespaceCannotStarveOthers covers a namespace that rejects Events, and one with many problems.
func TestOneNamespaceCannotStarveOthers(t *testing.T) {
	client := fake.NewClientset()
	got := map[string]int{}
	client.PrependReactor("create", "events", func(action ktesting.Action) (bool, runtime.Object, error) {
		if action.GetNamespace() == "ending" {
			return true, nil, apierrors.NewForbidden(eventsv1.Resource("events"), "", errors.New("it is being terminated"))
		}
		got[action.GetNamespace()]++
		return true, &eventsv1.Event{}, nil
	})
	all := []Event{OnPolicy("ending", "p", "1", "R", "wrong")}
	for i := range 100 {
		all = append(all, OnPolicy("careless", fmt.Sprint("p", i), "1", "R", "wrong"))
	}
	all = append(all, OnPolicy("shop", "p", "1", "R", "wrong"))
	w := Writer{Log: slog.New(slog.DiscardHandler), Client: client, Node: "n1", CurrentEvents: func() []Event { return all }}
	var m eventHistory
	for i := range 5 { // nothing is due at the first poll; each later poll writes one Event
		once := true
		w.poll(t.Context(), &m, time.Unix(int64(60*i), 0), func() bool { may := once; once = false; return may })
	}
	if got["shop"] != 1 || got["careless"] != 2 {
		t.Errorf("got Events by namespace %v, want 1 in shop and 2 in careless", got)
	}
}

// TestEventIsCreatedInObjectNamespaceWithTruncatedNote checks that Events are created where `kubectl describe` looks
// for them, and fit the API server's size limit.
func TestEventIsCreatedInObjectNamespaceWithTruncatedNote(t *testing.T) {
	for i, e := range []Event{OnNode("n1", "A", strings.Repeat("ä", 600)+"a"), OnPolicy("shop", "p", "1", "R", "b"), OnPolicy("", "p", "2", "R", "c")} {
		client := fake.NewClientset()
		if err := (Writer{Client: client, Node: "n1"}).createEvent(t.Context(), e, time.Unix(1, 0)); err != nil {
			t.Fatal(err)
		}
		got := client.Actions()[0].(ktesting.CreateAction).GetObject().(*eventsv1.Event)
		namespace := []string{metav1.NamespaceDefault, "shop", metav1.NamespaceDefault}[i]
		if got.Namespace != namespace || got.Regarding != e.Object || len(got.Note) > maxNoteBytes || !strings.HasPrefix(e.Note, got.Note) || got.GenerateName == "" {
			t.Errorf("got %+v, want an Event about %v in namespace %s with a truncated note", got, e.Object, namespace)
		}
	}
}
