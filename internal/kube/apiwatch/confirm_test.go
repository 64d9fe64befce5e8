package apiwatch

import (
	"context"
	"log/slog"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
)

func TestRequestedCheckConfirmsWithinSecondsWithoutAList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, informer, monitor := startInformer(t, 1000)
		time.Sleep(10 * time.Second)
		requested := time.Now()
		monitor.Check()
		time.Sleep(2 * time.Second)
		if got := informer.State().Confirmed; got.Before(requested) {
			t.Errorf("got a confirmation from %v before the request, want a later one", requested.Sub(got))
		}
		server.do(func() {
			if server.fullLists != 1 {
				t.Errorf("got %d lists, want only the first", server.fullLists)
			}
		})
	})
}

func TestRequestedCheckWaitsForChangesThatCancelOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, informer, monitor := startInformer(t, 1000)
		time.Sleep(10 * time.Second)
		server.do(func() { server.faults.hangs = true })
		server.write(watch.Added, "brief")
		server.write(watch.Deleted, "brief")
		requested := time.Now()
		monitor.Check()
		time.Sleep(5 * time.Second)
		if !informer.State().Confirmed.Before(requested) {
			t.Error("got a confirmation while two changes were on their way, want none")
		}
		server.do(func() { server.faults.hangs = false })
		time.Sleep(2 * time.Second)
		if informer.State().Confirmed.Before(requested) {
			t.Error("got no confirmation after the changes have arrived, want one")
		}
	})
}

// requestUntilConfirmed acts like kith status --wait.
func requestUntilConfirmed(m *Monitor, i *Informer) (ok bool) {
	for start := time.Now(); time.Since(start) < 5*time.Minute; {
		m.Check()
		if time.Sleep(2100 * time.Millisecond); !i.State().Confirmed.Before(start) {
			return true
		}
	}
	return false
}

func TestRequestedCheckEndsWithoutBookmarks(t *testing.T) {
	timeouts := 0
	for range 10 {
		synctest.Test(t, func(t *testing.T) {
			server, informer, m := startInformer(t, 500)
			server.do(func() { server.faults.noBookmarks = true })
			for i := range 4000 {
				server.write(watch.Added, strconv.Itoa(i))
			}
			time.Sleep(10 * time.Second)
			if !requestUntilConfirmed(m, informer) && !m.IsStale(informer.State()) {
				timeouts++
			}
		})
	}
	if timeouts > 0 {
		t.Errorf("got %d of 10 healthy nodes without a confirmation in five minutes, want none", timeouts)
	}
}

// oldServer is a server before Kubernetes 1.31, whose bookmarks advance only with etcd's progress notifications.
type oldServer struct {
	*modelServer
	cacheMu sync.Mutex
	cached  string
}

func (s *oldServer) notifyProgress(ctx context.Context) {
	for ctx.Err() == nil {
		s.cacheMu.Lock()
		s.do(func() { s.log = append(s.log, watch.Event{}); s.cached = strconv.Itoa(len(s.log)) })
		s.cacheMu.Unlock()
		select {
		case <-ctx.Done():
		case <-time.After(5 * time.Second):
		}
	}
}

func (s *oldServer) Watch(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
	w, err := s.modelServer.Watch(ctx, o)
	if err != nil {
		return nil, err
	}
	events := make(chan watch.Event, 5000)
	go func() {
		defer close(events)
		for e := range w.ResultChan() {
			if e.Type == watch.Bookmark {
				s.cacheMu.Lock()
				e.Object.(*corev1.Pod).ResourceVersion = s.cached
				s.cacheMu.Unlock()
				if isOlderVersion(e.Object.(*corev1.Pod).ResourceVersion, o.ResourceVersion) {
					continue
				}
			}
			events <- e
		}
	}()
	return watch.NewProxyWatcher(events), nil
}

func TestRequestedCheckCausesNoListBeforeKubernetes131(t *testing.T) {
	lists := map[bool]int{}
	for _, isRequested := range []bool{false, true} {
		for phase := range 10 {
			synctest.Test(t, func(t *testing.T) {
				server, m := &oldServer{modelServer: &modelServer{}}, &Monitor{Log: slog.New(slog.DiscardHandler), NodeCount: func() int { return 10 }}
				server.write(watch.Added, "a")
				go server.notifyProgress(t.Context())
				informer := NewInformer(server, Options{Name: Pods}, func(_, _ any) {})
				go informer.Run(m.WithContext(t.Context()))
				time.Sleep(10*time.Second + time.Duration(phase)*500*time.Millisecond + time.Millisecond)
				if isRequested {
					requestUntilConfirmed(m, informer)
				}
				time.Sleep(2 * time.Minute)
				server.do(func() { lists[isRequested] += server.fullLists - 1 })
			})
		}
	}
	if lists[true] > lists[false] {
		t.Errorf("got %d full lists on 10 nodes, want %d as without a request", lists[true], lists[false])
	}
}
