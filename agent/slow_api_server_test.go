package agent

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/internal/kube/paging"
	"github.com/kithnet/kith/internal/task"
)

type requestKind string

const (
	watchRequest requestKind = "watch"
	fullList     requestKind = "full list"
	smallQuery   requestKind = "query"
)

// outcome is what a modelAPIServer does with a request. The zero value is a prompt answer.
type outcome struct {
	queued  time.Duration // before the server reads its state
	delayed time.Duration // until the response, and each event of a watch, arrives
	status  int           // of an error
	lost    bool
}

// modelAPIServer is an http.RoundTripper that serves lists and watches as an API server does, on any clock.
type modelAPIServer struct {
	release  string
	watchLag map[string]time.Duration // by resource; adds to the delay of events
	changed  task.Signal

	mu       sync.Mutex
	decide   func(requestKind) outcome
	log      []loggedEvent // the resource version is the index plus 1
	oldest   int           // the oldest resource version from which a watch may start
	drops    int           // open watches end when it changes
	requests map[requestKind]int
	// Until staleUntil, lists show only the writes up to staleVersion.
	staleUntil   time.Time
	staleVersion int
}

// loggedEvent is a write. The zero value is one to a resource that the agent does not watch.
type loggedEvent struct {
	Type     watch.EventType `json:"type"`
	Object   any             `json:"object"`
	resource string
}

func modelKinds() map[string]metav1.TypeMeta {
	return map[string]metav1.TypeMeta{
		"pods": {APIVersion: "v1", Kind: "Pod"}, "namespaces": {APIVersion: "v1", Kind: "Namespace"}, "nodes": {APIVersion: "v1", Kind: "Node"},
		"secrets":                {APIVersion: "v1", Kind: "Secret"},
		"networkpolicies":        {APIVersion: "networking.k8s.io/v1", Kind: "NetworkPolicy"},
		"clusternetworkpolicies": {APIVersion: "policy.networking.k8s.io/v1alpha2", Kind: "ClusterNetworkPolicy"},
	}
}

// newPromptAPIServer returns a server that answers every request at once.
func newPromptAPIServer(release string) *modelAPIServer {
	return &modelAPIServer{release: release, decide: always(outcome{}), requests: map[requestKind]int{}}
}

func (s *modelAPIServer) do(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

func (s *modelAPIServer) answer(decide func(requestKind) outcome) { s.do(func() { s.decide = decide }) }

// takeRequests returns the number of requests since the last call.
func (s *modelAPIServer) takeRequests() (counts map[requestKind]int) {
	s.do(func() { counts, s.requests = s.requests, map[requestKind]int{} })
	return counts
}

// write logs an event. The deletion of a missing object causes none, because an API server answers it with NotFound.
func (s *modelAPIServer) write(kind watch.EventType, resource string, o *unstructured.Unstructured) {
	s.do(func() {
		sameName := func(stored *unstructured.Unstructured) bool { return stored.GetName() == o.GetName() }
		if kind == watch.Deleted && !slices.ContainsFunc(s.objects(resource), sameName) {
			return
		}
		stamp(o, resource, len(s.log)+1)
		o.SetUID(cmp.Or(o.GetUID(), types.UID(o.GetName())))
		s.log = append(s.log, loggedEvent{kind, o, resource})
	})
	s.changed.Notify()
}

func stamp(o *unstructured.Unstructured, resource string, version int) {
	o.SetAPIVersion(modelKinds()[resource].APIVersion)
	o.SetKind(modelKinds()[resource].Kind)
	o.SetResourceVersion(strconv.Itoa(version))
}

func (s *modelAPIServer) dropWatches() { s.do(func() { s.drops++ }); s.changed.Notify() }

// freezeLists hides the writes of the next second from lists, as a kine server does with another server's writes.
func (s *modelAPIServer) freezeLists() {
	s.do(func() { s.staleUntil, s.staleVersion = time.Now().Add(time.Second), len(s.log) })
}

// compact forgets all events, as a restart does.
func (s *modelAPIServer) compact() { s.do(func() { s.oldest = len(s.log) }) }

// objects returns the current objects, sorted by name. It must be called with mu held.
func (s *modelAPIServer) objects(resource string) (all []*unstructured.Unstructured) {
	byName := map[string]*unstructured.Unstructured{}
	for _, e := range s.log {
		if e.resource != resource {
			continue
		}
		o := e.Object.(*unstructured.Unstructured)
		byName[o.GetName()] = o
		if e.Type == watch.Deleted {
			delete(byName, o.GetName())
		}
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		all = append(all, byName[name])
	}
	return all
}

func sleepUnlessCanceled(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

func jsonResponse(code int, body any) *http.Response {
	text, _ := json.Marshal(body)
	return &http.Response{StatusCode: code, Header: http.Header{"Content-Type": {"application/json"}}, Body: io.NopCloser(bytes.NewReader(text))}
}

// RoundTrip ignores the namespace of a request, because the model has only one.
func (s *modelAPIServer) RoundTrip(r *http.Request) (*http.Response, error) {
	ctx, resource, kind := r.Context(), r.URL.Path[strings.LastIndex(r.URL.Path, "/")+1:], smallQuery
	switch {
	case resource == "version":
		return jsonResponse(http.StatusOK, map[string]string{"gitVersion": s.release}), nil
	case r.URL.Query().Has("watch"):
		kind = watchRequest
	case r.URL.Query().Get("limit") == strconv.Itoa(paging.PageSize):
		kind = fullList
	}
	var o outcome
	s.do(func() { s.requests[kind]++; o = s.decide(kind) })
	if o.lost {
		<-ctx.Done()
	}
	sleepUnlessCanceled(ctx, o.queued)
	var response *http.Response
	switch {
	case o.status != 0:
		response = jsonResponse(o.status, nil)
	case kind == watchRequest:
		response = jsonResponse(http.StatusOK, nil)
		response.Body = s.watch(r, resource, o.delayed+s.watchLag[resource])
	default:
		response = jsonResponse(http.StatusOK, s.list(r, resource))
	}
	sleepUnlessCanceled(ctx, o.delayed)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return response, nil
}

func (s *modelAPIServer) list(r *http.Request, resource string) any {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.log = append(s.log, loggedEvent{})
	if all := s.log; time.Now().Before(s.staleUntil) {
		s.log = all[:s.staleVersion]
		defer func() { s.log = all }()
	}
	items := s.objects(resource)
	if name, one := fields.ParseSelectorOrDie(r.URL.Query().Get("fieldSelector")).RequiresExactMatch("metadata.name"); one {
		items = slices.DeleteFunc(items, func(o *unstructured.Unstructured) bool { return o.GetName() != name })
	}
	if r.URL.Query().Get("limit") == "1" {
		items = nil
	}
	list := &unstructured.Unstructured{Object: map[string]any{"items": items}}
	stamp(list, resource, len(s.log))
	list.SetKind(list.GetKind() + "List")
	return list.Object
}

// watch returns a body in which each event, and the end, arrives after delay.
func (s *modelAPIServer) watch(r *http.Request, resource string, delay time.Duration) io.ReadCloser {
	body, out := io.Pipe()
	context.AfterFunc(r.Context(), func() { _ = out.Close() })
	writes := make(chan func(), 10000)
	later := func(write func()) {
		due := time.Now().Add(delay)
		writes <- func() { sleepUnlessCanceled(r.Context(), time.Until(due)); write() }
	}
	go func() {
		s.sendEvents(r, resource, func(e loggedEvent) { later(func() { _ = json.NewEncoder(out).Encode(e) }) })
		later(func() { _ = out.Close() })
		close(writes)
	}()
	go func() {
		for write := range writes {
			write()
		}
	}()
	return body
}

func (s *modelAPIServer) sendEvents(r *http.Request, resource string, send func(loggedEvent)) {
	position, _ := strconv.Atoi(r.URL.Query().Get("resourceVersion"))
	timeout, _ := time.ParseDuration(r.URL.Query().Get("timeoutSeconds") + "s")
	bookmarkDue, end, changed := time.After(timeout-2*time.Second), time.After(timeout), s.changed.Subscribe()
	defer s.changed.Unsubscribe(changed)
	var drops, oldest int
	s.do(func() { drops, oldest = s.drops, s.oldest })
	if position < oldest {
		send(loggedEvent{Type: watch.Error, Object: map[string]any{"apiVersion": "v1", "kind": "Status", "status": "Failure", "code": 410, "reason": "Expired"}})
		return
	}
	for open := true; open; {
		var bookmark *unstructured.Unstructured
		select {
		case <-r.Context().Done():
			return
		case <-end:
			return
		case <-bookmarkDue:
			s.do(func() { s.log = append(s.log, loggedEvent{}) }) // Leases change all the time
			bookmark = &unstructured.Unstructured{}
		case <-changed:
		}
		s.do(func() {
			for open = drops == s.drops; open && position < len(s.log); position++ {
				if s.log[position].resource == resource {
					send(s.log[position])
				}
			}
		})
		if bookmark != nil {
			stamp(bookmark, resource, position)
			send(loggedEvent{Type: watch.Bookmark, Object: bookmark})
		}
	}
}
