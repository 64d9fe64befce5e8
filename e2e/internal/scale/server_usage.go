package scale

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// serverUsage is what the control plane has consumed since it started.
type serverUsage struct {
	apiServerCPU, etcdCPU time.Duration
	etcdBytes             float64 // sent to the API server
}

func (b *bench) readServerUsage(ctx context.Context) (u serverUsage, err error) {
	metrics, err := httpGet(ctx, http.DefaultClient, etcdURL+"/metrics")
	if err != nil {
		return u, fmt.Errorf("read etcd's metrics: %w", err)
	}
	var errs [3]error
	u.etcdBytes, errs[0] = sumSeries(metrics, "etcd_network_client_grpc_sent_bytes_total", "")
	u.apiServerCPU, errs[1] = b.apiServer.cpuTime()
	u.etcdCPU, errs[2] = b.etcd.cpuTime()
	return u, errors.Join(errs[:]...)
}

// servedLists returns the number of list requests that the API server has answered, and how many of them matched
// Kith's FlowSchema.
func (b *bench) servedLists(ctx context.Context) (all, inFlowSchema float64, err error) {
	metrics, err := b.client.Discovery().RESTClient().Get().AbsPath("/metrics").SetHeader("Accept", "text/plain").DoRaw(ctx)
	if err != nil {
		return 0, 0, fmt.Errorf("read the API server's metrics: %w", err)
	}
	all, errAll := sumSeries(metrics, "apiserver_request_total", `verb="LIST"`)
	inFlowSchema, err = sumSeries(metrics, "apiserver_flowcontrol_dispatched_requests_total", `flow_schema="kith"`)
	return all, inFlowSchema, errors.Join(errAll, err)
}

// sumSeries adds up the series of a metric that have a label, in Prometheus' text format.
func sumSeries(metrics []byte, name, label string) (sum float64, err error) {
	err = fmt.Errorf("no series %s{%s}", name, label)
	for line := range strings.Lines(string(metrics)) {
		if !strings.HasPrefix(line, name) || !strings.Contains(line, label) {
			continue
		}
		var value float64
		if value, err = strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndex(line, " "):]), 64); err != nil {
			return 0, fmt.Errorf("parse metric %s: %w", name, err)
		}
		sum += value
	}
	return sum, err
}
