package agent

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"github.com/kithnet/kith/internal/paging"
)

// unreachableAPI is a transport that refuses connections until outageEnd. Afterward it signals each request on
// requestSeen, and blocks until the request is canceled.
type unreachableAPI struct {
	outageEnd   time.Time
	requestSeen chan struct{}
}

func (u unreachableAPI) RoundTrip(request *http.Request) (*http.Response, error) {
	if time.Now().Before(u.outageEnd) {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	u.requestSeen <- struct{}{}
	<-request.Context().Done()
	return nil, io.EOF
}

func clientDuringOutage(t *testing.T, outage time.Duration) (*kubernetes.Clientset, unreachableAPI) {
	api := unreachableAPI{time.Now().Add(outage), make(chan struct{}, 10)}
	config := &rest.Config{Host: "http://api.invalid", WrapTransport: func(http.RoundTripper) http.RoundTripper { return api }}
	if err := configureFastReconnect(config, slog.New(slog.DiscardHandler)); err != nil {
		t.Fatal(err)
	}
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		t.Fatal(err)
	}
	return client, api
}

func TestWatchResumesSoonAfterAPIOutage(t *testing.T) {
	// A reflector may report its cancellation as an error. The default handlers limit their rate with a global
	// timestamp from the real clock, so they would sleep for decades on the clock of a synctest bubble.
	handlers := utilruntime.ErrorHandlers
	utilruntime.ErrorHandlers = nil
	t.Cleanup(func() { utilruntime.ErrorHandlers = handlers })
	for outage := 10 * time.Second; outage <= 5*time.Minute; outage += 10 * time.Second {
		synctest.Test(t, func(t *testing.T) {
			client, api := clientDuringOutage(t, outage)
			nodes := paging.ListWatch(client.CoreV1().Nodes(), "", func(node any) (any, error) { return node, nil })
			go cache.NewReflector(nodes, &corev1.Node{}, cache.NewStore(cache.MetaNamespaceKeyFunc), 0).RunWithContext(t.Context())
			<-api.requestSeen
			if got := time.Since(api.outageEnd); got > maxRedialDelay {
				t.Errorf("after an outage of %s: got a request after %s, want at most %s", outage, got, maxRedialDelay)
			}
		})
	}
}

// TestListFailsAtOnceDuringAPIOutage checks that only reflectors' requests are redialed. Others must fail promptly,
// because CNI ADD and the processing of label changes wait for them.
func TestListFailsAtOnceDuringAPIOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, _ := clientDuringOutage(t, time.Hour)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		start := time.Now()
		if _, err := client.CoreV1().Nodes().List(ctx, metav1.ListOptions{}); err == nil || time.Since(start) > 0 {
			t.Errorf("got the error %v after %s, want an error at once", err, time.Since(start))
		}
	})
}
