package metrics

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"net/netip"
	"time"

	"golang.org/x/net/netutil"

	"github.com/kithnet/kith/internal/task"
)

// Limits of the remote metrics server. Pods can reach its port, and must not be able to exhaust the agent's memory by
// opening connections.
const (
	maxConnections = 32
	maxHeaderBytes = 16 << 10
	readTimeout    = 5 * time.Second
	writeTimeout   = 20 * time.Second
	idleTimeout    = 2 * time.Minute // longer than a typical scrape interval
)

// localHandler serves the metrics and, if Options.Pprof is set, Go profiles. It passes all other requests to fallback.
func (m *Metrics) localHandler(fallback http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", fallback)
	mux.Handle("GET /metrics", m.handler)
	if m.options.Pprof {
		mux.HandleFunc("GET /debug/pprof/", pprof.Index)
		mux.HandleFunc("GET /debug/pprof/cmdline", pprof.Cmdline)
		mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
		mux.HandleFunc("GET /debug/pprof/symbol", pprof.Symbol)
		mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	}
	return mux
}

// Serve serves only /metrics on the given address until ctx is canceled. It returns immediately if the address is zero.
func (m *Metrics) Serve(ctx context.Context, at netip.AddrPort) error {
	if !at.IsValid() {
		return nil
	}
	listener, err := task.Retry(ctx, m.options.Log, "port for metrics, metrics.address", func() (net.Listener, error) {
		return net.Listen("tcp", at.String())
	})
	if err != nil {
		return task.IgnoreCanceled(ctx, err)
	}
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", m.handler)
	srv := &http.Server{
		Handler: mux, ReadTimeout: readTimeout, WriteTimeout: writeTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeaderBytes,
		ErrorLog: slog.NewLogLogger(m.options.Log.Handler(), slog.LevelDebug),
	}
	defer context.AfterFunc(ctx, func() { _ = srv.Close() })()
	if err := srv.Serve(netutil.LimitListener(listener, maxConnections)); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve %s: %w", at, err)
	}
	return nil
}
