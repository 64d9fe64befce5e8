// Package events creates Kubernetes Warning Events for problems that need an operator's attention.
//
// A Writer polls the current problems every 15 seconds. It creates an Event on the affected object when a problem
// appears, and again every hour while the problem lasts, because the API server deletes Events after an hour.
//
// Invariants:
//   - A problem that is gone by the next poll creates no Event.
//   - Writes are limited to a burst of ten, and then one per minute. That includes attempts while the API server is
//     unreachable, after which the remaining problems are written.
//   - Events are only created, never read or updated.
//
// Out of scope: detecting problems, and choosing which node reports a cluster-wide one (see package agent).
package events

import (
	"cmp"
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

	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/task"
)

const (
	pollInterval    = 15 * time.Second
	repeatInterval  = time.Hour
	writeBurst      = 10
	writesPerSecond = 1.0 / 60
	maxNoteBytes    = 1024 // the API server's limit
)

// Event describes a problem with an object. An Event with an empty Note is ignored.
type Event struct {
	Object corev1.ObjectReference
	// Reason is a machine-readable code. Note is a sentence that describes the problem and its fix. A different Note
	// counts as a new Event, so Note must not contain counters or other values that change while the problem lasts.
	Reason, Note string
}

// OnNode returns an Event about a Node.
func OnNode(node, reason, note string) Event {
	// Use the node's name as its UID, as the kubelet does, because `kubectl describe` finds Events by that value.
	return Event{corev1.ObjectReference{APIVersion: "v1", Kind: "Node", Name: node, UID: types.UID(node)}, reason, note}
}

// OnPolicy returns an Event about a NetworkPolicy, or about a ClusterNetworkPolicy if namespace is empty.
func OnPolicy(namespace, name, uid, reason, note string) Event {
	o := corev1.ObjectReference{APIVersion: "networking.k8s.io/v1", Kind: "NetworkPolicy", Namespace: namespace, Name: name, UID: types.UID(uid)}
	if namespace == "" {
		o.APIVersion, o.Kind = "policy.networking.k8s.io/v1alpha2", "ClusterNetworkPolicy"
	}
	return Event{o, reason, note}
}

// Writer periodically calls CurrentEvents, and creates the Kubernetes Events that it returns.
type Writer struct {
	Log           *slog.Logger
	Client        kubernetes.Interface
	Node          string // name of the reporting node
	CurrentEvents func() []Event
}

// Run polls and writes Events until ctx is canceled.
func (w Writer) Run(ctx context.Context) error {
	limit := flowcontrol.NewTokenBucketRateLimiter(writesPerSecond, writeBurst)
	for history := (eventHistory{}); ; {
		select {
		case <-ctx.Done():
			return nil
		case now := <-task.AfterAligned(pollInterval):
			w.poll(ctx, &history, now, limit.TryAccept)
		}
	}
}

// poll writes the Events that are due, for as long as the rate limiter allows, and records them in history.
func (w Writer) poll(ctx context.Context, history *eventHistory, now time.Time, allow func() bool) {
	for due := history.dueEvents(w.CurrentEvents(), now); len(due) > 0 && allow(); {
		i := history.pickFairly(due)
		e := due[i]
		due = slices.Delete(due, i, i+1)
		if err := w.createEvent(ctx, e, now); err != nil {
			w.Log.Debug("failed to create Event", "about", e.Object.Name, "reason", e.Reason, "error", err)
			if statusErr := apierrors.APIStatus(nil); !errors.As(err, &statusErr) {
				return // the API server is unreachable; retry on a later poll
			}
		}
		// Treat an Event that the API server rejected (in a terminating namespace, for example) as written, so that
		// retrying it does not use up the rate limit.
		history.writtenAt[e], history.lastWriteByNamespace[e.Object.Namespace] = now, now
	}
}

func (w Writer) createEvent(ctx context.Context, e Event, now time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, apiwatch.RequestTimeout)
	defer cancel()
	namespace := cmp.Or(e.Object.Namespace, metav1.NamespaceDefault) // Events about cluster-scoped objects belong in the default namespace
	_, err := w.Client.EventsV1().Events(namespace).Create(ctx, &eventsv1.Event{
		ObjectMeta: metav1.ObjectMeta{GenerateName: "kith-", Namespace: namespace}, EventTime: metav1.NewMicroTime(now),
		ReportingController: "kith.network/agent", ReportingInstance: w.Node, Action: "Enforce", Type: corev1.EventTypeWarning,
		Regarding: e.Object, Reason: e.Reason, Note: strings.ToValidUTF8(e.Note[:min(len(e.Note), maxNoteBytes)], ""),
	}, metav1.CreateOptions{})
	return err
}

// eventHistory holds the problems of the previous poll, and the Events written in the last hour.
type eventHistory struct {
	previousPoll         map[Event]bool
	writtenAt            map[Event]time.Time
	lastWriteByNamespace map[string]time.Time // when an Event was last written in each namespace
}

// pickFairly returns the index of the Event whose namespace has waited longest, so that one tenant with many problems
// cannot starve the others.
func (h *eventHistory) pickFairly(due []Event) int {
	first := 0
	for i, e := range due {
		if h.lastWriteByNamespace[e.Object.Namespace].Before(h.lastWriteByNamespace[due[first].Object.Namespace]) {
			first = i
		}
	}
	return first
}

// dueEvents returns the Events in current that were also present at the previous poll and were not written in the last
// hour. As a side effect, it saves current as h.previousPoll, and expires old history.
func (h *eventHistory) dueEvents(current []Event, now time.Time) (out []Event) {
	written, last := map[Event]time.Time{}, map[Event]bool{}
	if h.lastWriteByNamespace == nil {
		h.lastWriteByNamespace = map[string]time.Time{}
	}
	maps.DeleteFunc(h.lastWriteByNamespace, func(_ string, at time.Time) bool { return now.Sub(at) >= repeatInterval })
	for e, at := range h.writtenAt {
		if now.Sub(at) < repeatInterval {
			written[e] = at
		}
	}
	for _, e := range current {
		if e.Note == "" {
			continue
		}
		if _, recent := written[e]; !recent && h.previousPoll[e] {
			out = append(out, e)
		}
		last[e] = true
	}
	h.previousPoll, h.writtenAt = last, written
	return out
}
