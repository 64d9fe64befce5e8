package stream

import (
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

// TestClientReceivesRecordsStreamedByHandler checks that the query arrives intact, that records are flushed
// immediately, and that the handler stops when the client disconnects.
func TestClientReceivesRecordsStreamedByHandler(t *testing.T) {
	queries, ended := make(chan flow.Query, 1), make(chan struct{})
	socket := serveOnUnixSocket(t, Handler(func(ctx context.Context, q flow.Query, send func([]flow.Record) error) error {
		queries <- q
		if err := send([]flow.Record{{Node: "n1"}, {Node: "n2"}}); err != nil || !q.Follow {
			return err
		}
		<-ctx.Done()
		close(ended)
		return nil
	}))
	q := flow.Query{Last: 7, Filter: flow.Filter{From: []string{"shop/app in (a,b)"}}}
	var got []string
	take := func(r flow.Record) error { got = append(got, r.Node); return nil }
	if err := Read(t.Context(), socket, q, take); err != nil || strings.Join(got, " ") != "n1 n2" {
		t.Errorf("got records of %v and error %v, want n1 and n2", got, err)
	}
	if came := <-queries; came.Last != 7 || came.From[0] != q.From[0] {
		t.Errorf("the handler got query %+v, want %+v", came, q)
	}
	enough := errors.New("enough")
	if err := Read(t.Context(), socket, flow.Query{Follow: true}, func(flow.Record) error { return enough }); !errors.Is(err, enough) {
		t.Errorf("%v, want the reader's own error", err)
	}
	select {
	case <-ended:
	case <-time.After(10 * time.Second):
		t.Error("the handler still runs after the client disconnected")
	}
}

func TestInvalidQueryAndUnreachableAgentReturnErrors(t *testing.T) {
	handler := Handler(func(_ context.Context, q flow.Query, _ func([]flow.Record) error) error {
		_, err := q.Matcher()
		return err
	})
	err := Read(t.Context(), serveOnUnixSocket(t, handler), flow.Query{Filter: flow.Filter{To: []string{"a b,,"}}}, nil)
	if err == nil || !strings.Contains(err.Error(), "select a b,,") {
		t.Errorf("invalid selector: got %v, want an error that quotes it", err)
	}
	newer := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.URL.RawQuery = "query=%7B%22later%22:1%7D"
		handler.ServeHTTP(w, r)
	})
	if err := Read(t.Context(), serveOnUnixSocket(t, newer), flow.Query{}, nil); err == nil || !strings.Contains(err.Error(), `unknown field "later"`) {
		t.Errorf("unknown query field: got %v, want an error that names it", err)
	}
	if err := Read(t.Context(), "/nowhere", flow.Query{}, nil); err == nil || !strings.Contains(err.Error(), "cannot reach") {
		t.Errorf("missing socket: got %v, want a connection error", err)
	}
}

func serveOnUnixSocket(t *testing.T, h http.Handler) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "kith") // not t.TempDir, whose path may be too long for a Unix socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	socket := filepath.Join(dir, "s")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: h}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close() })
	return socket
}
