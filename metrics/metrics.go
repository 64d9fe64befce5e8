// Package metrics serves the agent's Prometheus metrics, which docs/metrics.md lists, and the kubelet's health probes.
//
// Most values are read through Options during a scrape. Durations are pushed by Applied, Operated and Stepped. The
// metrics have their own registry.
//
// Invariants:
//   - Nothing is polled between scrapes, and scrapes within one second share a snapshot.
//   - The number of series is bounded. No label value is chosen by a tenant, and per-peer series are omitted above
//     maxPeersWithSeries peers.
//   - Every series that an alert depends on exists from the start, with value zero.
//   - A counter only increases, or resets to zero.
//   - Unless a listen address is configured, only processes on this node can scrape.
package metrics

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// Options configures Metrics and provides its data sources.
type Options struct {
	Log *slog.Logger
	// Pprof serves Go profiles to processes on this node.
	Pprof bool
	// Report returns the agent's status, as shown by kith status.
	Report func(context.Context) agentapi.Report
	// Addresses returns the numbers of used and free pod IPs.
	Addresses func() []cni.Usage
	// Connections returns the number of conntrack entries and the capacity of the conntrack table.
	Connections func() (count, capacity int, err error)
	// Drops returns the increase of the nftables rule counters since its last call.
	Drops func() ([]ruleset.Counted, error)
}

// Metrics serves the metrics over HTTP.
type Metrics struct {
	options   Options
	handler   http.Handler
	collector *collector

	applied   prometheus.Histogram
	unapplied prometheus.Counter
	operated  *prometheus.HistogramVec
	stepped   *prometheus.SummaryVec
}

// New returns the agent's metrics. Packets that were dropped before the call are not counted.
func New(o Options) *Metrics {
	m := &Metrics{
		options: o, collector: newCollector(o),
		applied: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "kith_apply_duration_seconds", Help: "Duration of nftables updates.",
			Buckets: []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10},
		}),
		unapplied: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "kith_apply_errors_total", Help: "Failed nftables updates. The agent retries them.",
		}),
		operated: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "kith_cni_operation_duration_seconds", Help: "Duration of CNI operations.",
			Buckets: []float64{.01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60},
		}, []string{"operation", "result"}),
		stepped: prometheus.NewSummaryVec(prometheus.SummaryOpts{
			Name: "kith_cni_add_step_duration_seconds", Help: "Duration of each step of CNI ADD.",
		}, []string{"step"}),
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(m.applied, m.unapplied, m.operated, m.stepped, m.collector,
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	// Log errors only at debug level, because any pod could flood the log by aborting requests. Compression is off
	// because it costs more than it saves.
	m.handler = promhttp.HandlerFor(registry, promhttp.HandlerOpts{
		ErrorLog: slog.NewLogLogger(o.Log.Handler(), slog.LevelDebug), ErrorHandling: promhttp.ContinueOnError, DisableCompression: true,
	})
	return m
}

// Guard returns, by cause, the packets that guard rules have dropped since the agent started. Options.Report must not
// call it, because a scrape holds the same lock while it calls Report.
func (m *Metrics) Guard() []agentapi.Dropped {
	m.collector.mu.Lock()
	defer m.collector.mu.Unlock()
	m.collector.count()
	var all []agentapi.Dropped
	for _, cause := range compile.Causes() {
		all = append(all, agentapi.Dropped{Cause: string(cause), Count: m.collector.drops.guards[cause]})
	}
	return all
}

// Applied records the duration of an nftables update, or its failure.
func (m *Metrics) Applied(took time.Duration, err error) {
	if err != nil {
		m.unapplied.Inc()
		return
	}
	m.applied.Observe(took.Seconds())
}

// Print writes all metrics to w in the Prometheus text format.
func (m *Metrics) Print(ctx context.Context, w io.Writer) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "/metrics", nil)
	if err == nil {
		m.handler.ServeHTTP(page{w}, request)
	}
	return err
}

// bodyOnlyResponse is an http.ResponseWriter that discards the status and headers.
type page struct{ io.Writer }

func (page) Header() http.Header { return http.Header{} }
func (page) WriteHeader(int)     {}

// Stepped records the duration of one step of a CNI ADD.
func (m *Metrics) Stepped(s cni.Step, took time.Duration) {
	m.stepped.WithLabelValues(string(s)).Observe(took.Seconds())
}

// Operated records the duration and result of a CNI operation.
func (m *Metrics) Operated(c cni.Command, took time.Duration, err error) {
	result := "success"
	if err != nil {
		result = "error"
	}
	m.operated.WithLabelValues(string(c), result).Observe(took.Seconds())
}
