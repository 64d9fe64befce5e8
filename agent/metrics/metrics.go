// Package metrics serves the agent's Prometheus metrics, which docs/metrics.md lists, and the kubelet's health probes.
//
// Most values are read through Options during a scrape. Durations are pushed by ObserveApply, ObserveCNIOperation and
// ObserveCNIStep. The metrics have their own registry.
//
// Invariants:
//   - Nothing is polled between scrapes, and scrapes within one second share a snapshot.
//   - The number of series is bounded. Per-peer series are omitted above maxPeersWithSeries peers. A tenant chooses no
//     label value except a namespace's name, which has series only while the namespace has a pod on this node.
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

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/ruleset"
)

// Options configures Metrics and provides its data sources.
type Options struct {
	Log *slog.Logger
	// Pprof serves Go profiles to processes on this node.
	Pprof bool
	// Report returns the agent's status, as shown by kith status.
	Report func(context.Context) agentapi.Report
	// AwaitStartup, if set, returns once the agent is no longer starting, or its argument is done.
	AwaitStartup func(context.Context)
	// PodIPUsage returns the numbers of used and free pod IPs.
	PodIPUsage func() []cni.Usage
	// ConntrackUsage returns the number of conntrack entries and the capacity of the conntrack table.
	ConntrackUsage func() (count, capacity int, err error)
	// ReadDropCounters returns the increase of the nftables rule counters since its last call.
	ReadDropCounters func() ([]ruleset.RuleCounter, error)
	// FlowOutputs, if set, returns the totals of Events and of the flow export.
	FlowOutputs func() FlowOutputs
	// DenialCounts, if set, returns the denied packets of each namespace that has a pod on this node.
	DenialCounts func() map[string]flow.DenialCount
	// ResetCounts, if set, returns the number of TCP connection ends that the agent has reset, by cause.
	ResetCounts func() map[string]uint64
}

// FlowOutputs counts what the agent has made of its flow records since it started.
type FlowOutputs struct {
	EventsCreated, EventsLimited, EventsFailed uint64
	Exported, ExportLost                       uint64
}

// Metrics serves the metrics over HTTP.
type Metrics struct {
	options   Options
	handler   http.Handler
	collector *collector

	applyDuration        prometheus.Histogram
	applyErrors          prometheus.Counter
	cniOperationDuration *prometheus.HistogramVec
	cniAddStepDuration   *prometheus.SummaryVec
}

// New returns the agent's metrics. Packets that were dropped before the call are not counted.
func New(o Options) *Metrics {
	m := &Metrics{
		options: o, collector: newCollector(o),
		applyDuration: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "kith_apply_duration_seconds", Help: "Duration of nftables updates.",
			Buckets: []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10},
		}),
		applyErrors: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "kith_apply_errors_total", Help: "Failed nftables updates. The agent retries them.",
		}),
		cniOperationDuration: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "kith_cni_operation_duration_seconds", Help: "Duration of CNI operations.",
			Buckets: []float64{.01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60},
		}, []string{"operation", "result"}),
		cniAddStepDuration: prometheus.NewSummaryVec(prometheus.SummaryOpts{
			Name: "kith_cni_add_step_duration_seconds", Help: "Duration of each step of CNI ADD.",
		}, []string{"step"}),
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(m.applyDuration, m.applyErrors, m.cniOperationDuration, m.cniAddStepDuration, m.collector,
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	// Log errors only at debug level, because any pod could flood the log by aborting requests. Compression is off
	// because it costs more than it saves.
	m.handler = promhttp.HandlerFor(registry, promhttp.HandlerOpts{
		ErrorLog: slog.NewLogLogger(o.Log.Handler(), slog.LevelDebug), ErrorHandling: promhttp.ContinueOnError, DisableCompression: true,
	})
	return m
}

// GuardDrops returns, by cause, the number of packets that Kith's built-in rules (such as anti-spoofing) have dropped
// since the agent started. Calling it from Options.Report would deadlock, because a scrape holds the same lock while it
// calls Report.
func (m *Metrics) GuardDrops() []agentapi.DropCount {
	m.collector.mu.Lock()
	defer m.collector.mu.Unlock()
	m.collector.updateDropCounts()
	var all []agentapi.DropCount
	for _, cause := range compile.DropCauses() {
		all = append(all, agentapi.DropCount{Cause: string(cause), Count: m.collector.drops.byBuiltinRuleCause[cause]})
	}
	return all
}

// ObserveApply records the duration of an nftables update, or its failure.
func (m *Metrics) ObserveApply(elapsed time.Duration, err error) {
	if err != nil {
		m.applyErrors.Inc()
		return
	}
	m.applyDuration.Observe(elapsed.Seconds())
}

// Print writes all metrics to w in the Prometheus text format.
func (m *Metrics) Print(ctx context.Context, w io.Writer) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "/metrics", nil)
	if err == nil {
		m.handler.ServeHTTP(bodyOnlyResponse{w}, request)
	}
	return err
}

// bodyOnlyResponse is an http.ResponseWriter that discards the status and headers.
type bodyOnlyResponse struct{ io.Writer }

func (bodyOnlyResponse) Header() http.Header { return http.Header{} }
func (bodyOnlyResponse) WriteHeader(int)     {}

// ObserveCNIStep records the duration of one step of a CNI ADD.
func (m *Metrics) ObserveCNIStep(s cni.Step, elapsed time.Duration) {
	m.cniAddStepDuration.WithLabelValues(string(s)).Observe(elapsed.Seconds())
}

// ObserveCNIOperation records the duration and result of a CNI operation.
func (m *Metrics) ObserveCNIOperation(c cni.Command, elapsed time.Duration, err error) {
	result := "success"
	if err != nil {
		result = "error"
	}
	m.cniOperationDuration.WithLabelValues(string(c), result).Observe(elapsed.Seconds())
}
