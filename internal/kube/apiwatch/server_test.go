package apiwatch

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/internal/kube/paging"
)

// serverFaults are the ways in which a modelServer can misbehave.
type serverFaults struct {
	listErr, watchErr error
	dropsEvents       bool // watches end on time, but deliver nothing
	hangs             bool // watches deliver nothing and never end
	trickles          bool // watches deliver one event per second
	noBookmarks       bool
	fullListErr       error
	failingChecks     int // the number of requests for the version that fail
}

// modelServer is a paging.Resource with the resource versions, bookmarks and timeouts of an API server. Like a real
// one, it accepts a watch from the future.
type modelServer struct {
	mu        sync.Mutex
	faults    serverFaults
	log       []watch.Event // index+1 is the resource version; an empty event is a write to another resource
	uids      int
	restarts  int
	oldest    int // the oldest resource version from which a watch may start
	downUntil time.Time
	fullLists int
}

func (s *modelServer) do(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// restart ends all watches, and refuses new ones for a moment. It must be called with mu held.
func (s *modelServer) restart() {
	s.restarts, s.downUntil = s.restarts+1, time.Now().Add(2*time.Second)
}

func (s *modelServer) write(kind watch.EventType, name string) {
	s.do(func() {
		s.uids++
		pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: name, UID: types.UID(strconv.Itoa(s.uids)), ResourceVersion: strconv.Itoa(len(s.log) + 1)}}
		s.log = append(s.log, watch.Event{Type: kind, Object: pod})
	})
}

// objects must be called with mu held.
func (s *modelServer) objects() []corev1.Pod {
	byName := map[string]corev1.Pod{}
	for _, e := range s.log {
		if pod, ok := e.Object.(*corev1.Pod); ok && e.Type == watch.Deleted {
			delete(byName, pod.Name)
		} else if ok {
			byName[pod.Name] = *pod
		}
	}
	return slices.Collect(maps.Values(byName))
}

func (s *modelServer) digest() string {
	var d Digest
	s.do(func() {
		for _, pod := range s.objects() {
			d.Put(&pod)
		}
	})
	return d.String()
}

func (s *modelServer) List(_ context.Context, o metav1.ListOptions) (*corev1.PodList, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o.Limit == 1 && s.faults.failingChecks > 0 {
		s.faults.failingChecks--
		return nil, apierrors.NewServiceUnavailable("starting")
	}
	if o.Limit == paging.PageSize && s.faults.fullListErr != nil {
		return nil, s.faults.fullListErr
	}
	var items []corev1.Pod
	if o.Limit != 1 {
		items = s.objects()
		s.fullLists++
	}
	s.log = append(s.log, watch.Event{})
	return &corev1.PodList{ListMeta: metav1.ListMeta{ResourceVersion: strconv.Itoa(len(s.log))}, Items: items}, s.faults.listErr
}

func (s *modelServer) Watch(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Now().Before(s.downUntil) {
		return nil, syscall.ECONNREFUSED
	}
	if s.faults.watchErr != nil {
		return nil, s.faults.watchErr
	}
	position, _ := strconv.Atoi(o.ResourceVersion)
	if position < s.oldest {
		return nil, apierrors.NewResourceExpired("too old")
	}
	events, restarts, remaining := make(chan watch.Event, 5000), s.restarts, int64(3600)
	if o.TimeoutSeconds != nil {
		remaining = *o.TimeoutSeconds
	}
	step := func() (open bool) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.restarts != restarts || s.faults.hangs {
			return s.restarts == restarts
		}
		for paused := s.faults.dropsEvents; position < len(s.log) && !paused; position++ {
			if s.log[position].Object != nil {
				events <- s.log[position]
				paused = s.faults.trickles
			}
		}
		if remaining--; remaining == 2 && position == len(s.log) && !s.faults.noBookmarks && !s.faults.dropsEvents {
			events <- watch.Event{Type: watch.Bookmark, Object: &corev1.Pod{ObjectMeta: metav1.ObjectMeta{ResourceVersion: strconv.Itoa(position)}}}
		}
		return remaining > 0
	}
	go func() {
		defer close(events)
		for open := true; open; open = step() {
			select {
			case <-ctx.Done():
				return
			case <-time.After(time.Second):
			}
		}
	}()
	return watch.NewProxyWatcher(events), nil
}
