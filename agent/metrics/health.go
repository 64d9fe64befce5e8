package metrics

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"github.com/kithnet/kith/internal/task"
)

// loopback is the address of the health endpoint, so that only processes on this node can reach it.
var loopback = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// ServeLocal serves the kubelet's probes and the metrics on the loopback address until ctx is canceled. notReady
// returns the reasons why the node is not ready, or nothing if it is ready.
//
// The probes use HTTP, although an exec probe would need no port, because starting a process for each probe would cost
// more CPU time than an idle agent uses.
func (m *Metrics) ServeLocal(ctx context.Context, port uint16, notReady func() []string) error {
	at := netip.AddrPortFrom(loopback, port)
	listener, err := task.Retry(ctx, m.options.Log, "port for the kubelet's probes, health.port", func() (net.Listener, error) {
		return net.Listen("tcp", at.String())
	})
	if err != nil {
		return task.IgnoreCanceled(ctx, err)
	}
	srv := &http.Server{
		Handler:           m.localHandler(m.holdDuringStartup(probeHandler(notReady))),
		ReadHeaderTimeout: 5 * time.Second,
		ErrorLog:          slog.NewLogLogger(m.options.Log.Handler(), slog.LevelWarn),
	}
	defer context.AfterFunc(ctx, func() { _ = srv.Close() })()
	if err := srv.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve %s: %w", at, err)
	}
	return nil
}

// maxProbeHold is shorter than the timeout of the manifest's readiness probe.
const maxProbeHold = 8 * time.Second

// holdDuringStartup delays the kubelet's readiness probes while the agent starts, because the kubelet creates a Warning
// Event for each probe that fails.
func (m *Metrics) holdDuringStartup(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		isReadinessProbe := r.URL.Path == "/readyz" && strings.HasPrefix(r.UserAgent(), "kube-probe/")
		if isReadinessProbe && m.options.AwaitStartup != nil {
			ctx, cancel := context.WithTimeout(r.Context(), maxProbeHold)
			defer cancel()
			m.options.AwaitStartup(ctx)
		}
		next.ServeHTTP(w, r)
	})
}

// probeHandler serves /readyz and /livez. /readyz succeeds if the node enforces every known policy and can start pods,
// and otherwise returns 503 with the reasons. /livez calls notReady but ignores its result, so it fails only if the
// call hangs because the agent is deadlocked.
func probeHandler(notReady func() []string) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		if reasons := notReady(); len(reasons) > 0 {
			http.Error(w, strings.Join(reasons, "\n"), http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, "ready\n")
	})
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) {
		notReady()
		_, _ = io.WriteString(w, "alive\n")
	})
	return mux
}
