package kube

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
)

// startWatch runs a watch against a server that gives every list the same response. It returns the result of
// the first catch-up that follows the watch's own list.
func startWatch(t *testing.T, inUse func() bool, status int, body string) (*Watch, error) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("watch") {
			<-r.Context().Done()
			return
		}
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}))
	t.Cleanup(server.Close)
	w := NewWatch(dynamic.NewForConfigOrDie(&rest.Config{Host: server.URL}), nil, func() {})
	w.InUse = inUse
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _ = w.Run(t.Context()) })
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if !cache.WaitForCacheSync(ctx.Done(), func() bool { return w.HasSynced() || w.Forbidden() != nil }) {
		t.Fatal("the watch did not list the objects")
	}
	return w, w.CatchUpAll(ctx)
}

func TestWatchListsParsedObjects(t *testing.T) {
	w, err := startWatch(t, nil, http.StatusOK, `{"apiVersion": "kith.network/v1alpha1", "kind": "EgressGatewayList",
		"metadata": {"resourceVersion": "1"}, "items": [{"metadata": {"name": "a", "resourceVersion": "1"}, "spec": {"nodes": 7}}]}`)
	if got, want := w.List(), "spec.nodes is not a list"; err != nil || len(got) != 1 || !strings.Contains(got[0].Message, want) {
		t.Errorf("got %+v and error %v, want one object with the message %q", got, err, want)
	}
}

func TestWatchToleratesDeniedListUnlessInUse(t *testing.T) {
	for _, inUse := range []bool{false, true} {
		w, err := startWatch(t, func() bool { return inUse }, http.StatusForbidden, "")
		if w.HasSynced() == inUse || apierrors.IsForbidden(err) != inUse {
			t.Errorf("in use %t: got synced %t and error %v, want a failure only if in use", inUse, w.HasSynced(), err)
		}
	}
}
