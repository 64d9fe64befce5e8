package paging

import (
	"context"
	"slices"
	"strconv"
	"testing"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/util/watchlist"
)

// threePageServer is a fake Resource that serves three pages of one pod each, and records the requests.
type threePageServer struct {
	expiredToken string // a continue token to reject as expired
	callLog      []string
	requests     []metav1.ListOptions
}

func (p *threePageServer) List(_ context.Context, o metav1.ListOptions) (*corev1.PodList, error) {
	p.callLog, p.requests = append(p.callLog, "list"), append(p.requests, o)
	if p.expiredToken != "" && o.Continue == p.expiredToken {
		return nil, apierrors.NewResourceExpired("compacted")
	}
	n, _ := strconv.Atoi(o.Continue)
	page := &corev1.PodList{ListMeta: metav1.ListMeta{ResourceVersion: "7"}}
	page.Items = []corev1.Pod{{ObjectMeta: metav1.ObjectMeta{Namespace: "a", Name: strconv.Itoa(n)}}}
	if n < 2 {
		page.Continue = strconv.Itoa(n + 1)
	}
	return page, nil
}

func (p *threePageServer) Watch(_ context.Context, o metav1.ListOptions) (watch.Interface, error) {
	p.requests = append(p.requests, o)
	return watch.NewEmptyWatch(), nil
}

func (p *threePageServer) listWatch() cache.ListerWatcherWithContext {
	return cache.ToListerWatcherWithContext(ListWatch(p, "x=y", func(obj any) (any, error) {
		p.callLog = append(p.callLog, "slim")
		return NewCompact(obj.(*corev1.Pod), 0), nil
	}))
}

func TestReflectorDoesNotUseWatchList(t *testing.T) {
	if !watchlist.DoesClientNotSupportWatchListSemantics(ListWatch(&threePageServer{}, "", nil)) {
		t.Error("got a ListerWatcher that allows WatchList, want one that lists in pages")
	}
}

func TestListWatchTransformsEachPageBeforeFetchingNext(t *testing.T) {
	var server threePageServer
	list, err := server.listWatch().ListWithContext(t.Context(), metav1.ListOptions{ResourceVersion: "0"})
	if err != nil {
		t.Fatal(err)
	}
	if want := []string{"list", "slim", "list", "slim", "list", "slim"}; !slices.Equal(server.callLog, want) {
		t.Errorf("steps %v, want %v", server.callLog, want)
	}
	var keys []string
	err = meta.EachListItem(list, func(obj runtime.Object) error {
		key, err := cache.MetaNamespaceKeyFunc(obj.(*Compact[int]))
		keys = append(keys, key)
		return err
	})
	if version := list.(List).GetResourceVersion(); err != nil || version != "7" || !slices.Equal(keys, []string{"a/0", "a/1", "a/2"}) {
		t.Errorf("listed %v at version %q: %v", keys, version, err)
	}
	if _, err := server.listWatch().WatchWithContext(t.Context(), metav1.ListOptions{ResourceVersion: "7"}); err != nil {
		t.Fatal(err)
	}
	want := []metav1.ListOptions{
		{FieldSelector: "x=y", Limit: PageSize}, {FieldSelector: "x=y", Limit: PageSize, Continue: "1"},
		{FieldSelector: "x=y", Limit: PageSize, Continue: "2"}, {FieldSelector: "x=y", ResourceVersion: "7"},
	}
	if !slices.Equal(server.requests, want) {
		t.Errorf("requests %+v, want %+v", server.requests, want)
	}
}

// TestListFailsOnExpiredContinueToken checks that a partial list is never returned. With a partial list of policies,
// the node would allow traffic that the missing policies deny.
func TestListFailsOnExpiredContinueToken(t *testing.T) {
	server := threePageServer{expiredToken: "2"}
	if list, err := server.listWatch().ListWithContext(t.Context(), metav1.ListOptions{}); !apierrors.IsResourceExpired(err) {
		t.Errorf("got %v and the error %v, want an expired resource version", list, err)
	}
}
