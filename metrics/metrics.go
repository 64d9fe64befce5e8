// Package metrics shows Prometheus what an agent knows of its node, and the kubelet whether the agent lives and is ready.
//
// Input: what Options ask at a scrape; and how long things took, as they end (Applied, Operated, Stepped). Output: the metrics that
// docs/metrics.md lists, over HTTP, in a registry of their own.
//
// Invariants:
//   - nothing is read between two scrapes, and all scrapes within a second share one reading;
//   - the number of series is bounded, whatever tenants do: no label has a name that one of them chose, and what is known of each
//     other node is left out where there are more than mostPeers;
//   - a series that an alert waits for is there from the start, with zero;
//   - a counter only grows, or begins again with zero;
//   - without an address to serve at, only processes of this node can ask.
//
// Out of scope: where the numbers come from.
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

// Options are whom a Metrics asks.
type Options struct {
	Log *slog.Logger
	// Pprof serves Go's profiles to processes of this node.
	Pprof bool
	// Report returns what kith status shows.
	Report func(context.Context) agentapi.Report
	// Addresses returns how many addresses pods have, and may have besides.
	Addresses func() []cni.Usage
	// Connections returns how many connections the kernel tracks, and how many it can.
	Connections func() (count, capacity int, err error)
	// Drops returns what rules have counted since it was last asked.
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

// New makes the metrics of an agent. What the kernel's rules counted before is not counted.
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
	// That somebody reads half an answer is no warning: pods could fill the log. Compressing costs more than the few bytes are worth.
	m.handler = promhttp.HandlerFor(registry, promhttp.HandlerOpts{
		ErrorLog: slog.NewLogLogger(o.Log.Handler(), slog.LevelDebug), ErrorHandling: promhttp.ContinueOnError, DisableCompression: true,
	})
	return m
}

// Guard returns how many packets the kernel's rules have dropped since the agent started, whatever the policies are. Report must not
// call it: a scrape waits for the one and keeps the other waiting.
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

// Applied takes how long a change of the kernel's rules took, or that it failed.
func (m *Metrics) Applied(took time.Duration, err error) {
	if err != nil {
		m.unapplied.Inc()
		return
	}
	m.applied.Observe(took.Seconds())
}

// Print writes all metrics as text.
func (m *Metrics) Print(ctx context.Context, w io.Writer) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "/metrics", nil)
	if err == nil {
		m.handler.ServeHTTP(page{w}, request)
	}
	return err
}

// page is an answer of which only the text counts.
type page struct{ io.Writer }

func (page) Header() http.Header { return http.Header{} }
func (page) WriteHeader(int)     {}

// Stepped takes how long a step of an ADD took.
func (m *Metrics) Stepped(s cni.Step, took time.Duration) {
	m.stepped.WithLabelValues(string(s)).Observe(took.Seconds())
}

// Operated takes how long a CNI operation took, and its error.
func (m *Metrics) Operated(c cni.Command, took time.Duration, err error) {
	result := "success"
	if err != nil {
		result = "error"
	}
	m.operated.WithLabelValues(string(c), result).Observe(took.Seconds())
}
