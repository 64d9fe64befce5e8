// Package events writes Kubernetes Events on what a person must act on.
//
// Input: what is wrong now, asked for every quarter of a minute. Output: a Warning on the object that a person describes, when
// something has become wrong, and again each hour in which it still is: the API server forgets Events after one.
//
// Invariants: what is over by the next look is no Event; ten Events may come at once, and then one a minute. An API server that is
// away is asked once a minute, and hears later what is still wrong. Events are made, never read or changed.
//
// Out of scope: what is wrong, and who says it where several nodes know (cmd/kith-agent).
package events

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	eventsv1 "k8s.io/api/events/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/util/flowcontrol"

	"github.com/kithnet/kith/task"
)

const (
	lookEvery  = 15 * time.Second
	againAfter = time.Hour
	atOnce     = 10
	perSecond  = 1.0 / 60
	writeLimit = 10 * time.Second
	mostNote   = 1024 // the API server's limit, in bytes
)

// Event says what is wrong with an object. One with an empty Note says nothing.
type Event struct {
	Object corev1.ObjectReference
	// Reason is a word for programs. Note is a sentence that names the fix, in the same words as long as the same is wrong: no counts.
	Reason, Note string
}

// OnNode is about a node.
func OnNode(node, reason, note string) Event {
	// The kubelet, too, has the name in the place of the UID, and `kubectl describe` asks for that.
	return Event{corev1.ObjectReference{APIVersion: "v1", Kind: "Node", Name: node, UID: types.UID(node)}, reason, note}
}

// OnPolicy is about a NetworkPolicy or, without a namespace, a ClusterNetworkPolicy.
func OnPolicy(namespace, name, uid, reason, note string) Event {
	o := corev1.ObjectReference{APIVersion: "networking.k8s.io/v1", Kind: "NetworkPolicy", Namespace: namespace, Name: name, UID: types.UID(uid)}
	if namespace == "" {
		o.APIVersion, o.Kind = "policy.networking.k8s.io/v1alpha2", "ClusterNetworkPolicy"
	}
	return Event{o, reason, note}
}

// Writer writes what Look finds.
type Writer struct {
	Log    *slog.Logger
	Client kubernetes.Interface
	Node   string // that writes
	Look   func() []Event
}

// Run looks until ctx ends.
func (w Writer) Run(ctx context.Context) error {
	limit := flowcontrol.NewTokenBucketRateLimiter(perSecond, atOnce)
	for m := (memory{}); ; {
		select {
		case <-ctx.Done():
			return nil
		case now := <-task.Beat(lookEvery):
			w.look(ctx, &m, now, limit.TryAccept)
		}
	}
}

// look writes what is due, as long as it may, and remembers it once it is written.
func (w Writer) look(ctx context.Context, m *memory, now time.Time, may func() bool) {
	for due := m.due(w.Look(), now); len(due) > 0 && may(); {
		i := m.next(due)
		e := due[i]
		due = slices.Delete(due, i, i+1)
		if err := w.write(ctx, e, now); err != nil {
			w.Log.Debug("failed to create Event", "about", e.Object.Name, "reason", e.Reason, "error", err)
			if refused := apierrors.APIStatus(nil); !errors.As(err, &refused) {
				return // the server is away
			}
		}
		// What the server refuses, as in a namespace that ends, keeps nobody else's back.
		m.written[e], m.served[e.Object.Namespace] = now, now
	}
}

func (w Writer) write(ctx context.Context, e Event, now time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, writeLimit)
	defer cancel()
	namespace := e.Object.Namespace
	if namespace == "" {
		namespace = metav1.NamespaceDefault // where Events on what has no namespace are
	}
	_, err := w.Client.EventsV1().Events(namespace).Create(ctx, &eventsv1.Event{
		ObjectMeta: metav1.ObjectMeta{GenerateName: "kith-", Namespace: namespace}, EventTime: metav1.NewMicroTime(now),
		ReportingController: "kith.network/agent", ReportingInstance: w.Node, Action: "Enforce", Type: corev1.EventTypeWarning,
		Regarding: e.Object, Reason: e.Reason, Note: strings.ToValidUTF8(e.Note[:min(len(e.Note), mostNote)], ""),
	}, metav1.CreateOptions{})
	return err
}

// memory is what was wrong at the last look, and what was written in the last hour.
type memory struct {
	last    map[Event]bool
	written map[Event]time.Time
	served  map[string]time.Time // when a namespace had an Event last
}

// next returns the place of the Event whose namespace waits longest: one tenant's many mistakes keep nobody else's back.
func (m *memory) next(due []Event) int {
	first := 0
	for i, e := range due {
		if m.served[e.Object.Namespace].Before(m.served[due[first].Object.Namespace]) {
			first = i
		}
	}
	return first
}

// due returns what was wrong at the last look, still is, and was not written in the last hour.
func (m *memory) due(all []Event, now time.Time) (out []Event) {
	written, last := map[Event]time.Time{}, map[Event]bool{}
	if m.served == nil {
		m.served = map[string]time.Time{}
	}
	maps.DeleteFunc(m.served, func(_ string, at time.Time) bool { return now.Sub(at) >= againAfter })
	for e, at := range m.written {
		if now.Sub(at) < againAfter {
			written[e] = at
		}
	}
	for _, e := range all {
		if e.Note == "" {
			continue
		}
		if _, said := written[e]; !said && m.last[e] {
			out = append(out, e)
		}
		last[e] = true
	}
	m.last, m.written = last, written
	return out
}
