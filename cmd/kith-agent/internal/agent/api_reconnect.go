package agent

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"time"

	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/internal/paging"
)

// firstRedialDelay and maxRedialDelay bound the exponential backoff of a watch that cannot connect. With jitter, each
// actual delay is between 50% and 100% of the current backoff.
const firstRedialDelay, maxRedialDelay = time.Second, 8 * time.Second

// configureFastReconnect modifies config so that the agent's watches resume within seconds after an outage of the API
// server or of the network. By default, client-go takes 30 to 45 seconds to notice a dead connection, and then waits up
// to a minute between attempts. Meanwhile the node enforces outdated policies, or is not ready if its agent has just
// started.
func configureFastReconnect(config *rest.Config, log *slog.Logger) error {
	config.Dial = (&net.Dialer{
		Timeout:         10 * time.Second,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 5 * time.Second, Count: 4},
	}).DialContext
	// With a custom dialer, client-go does not share transports, so each client would open its own connection. Build
	// one authenticating transport for all clients.
	transport, err := rest.TransportFor(config)
	if err != nil {
		return fmt.Errorf("create API transport: %w", err)
	}
	*config = rest.Config{Host: config.Host, QPS: config.QPS, Burst: config.Burst, UserAgent: config.UserAgent, Transport: watchRedialer{transport, log}}
	return nil
}

// watchRedialer is an HTTP transport that retries watches, and the lists that precede them, if they fail to connect.
// The backoff of client-go's reflector then does not grow during an outage. Failed dials put no load on the API server.
// HTTP responses, including 429, are passed through, so the reflector still backs off from an overloaded server.
type watchRedialer struct {
	next http.RoundTripper
	log  *slog.Logger
}

func (r watchRedialer) RoundTrip(request *http.Request) (*http.Response, error) {
	for limit := firstRedialDelay; ; limit = min(2*limit, maxRedialDelay) {
		response, err := r.next.RoundTrip(request)
		if failure, ok := errors.AsType[*net.OpError](err); !ok || failure.Op != "dial" || !isFromReflector(request) {
			return response, err
		}
		if limit == firstRedialDelay {
			r.log.Warn("failed to connect to the API server; retrying", "watch", request.URL.Path, "error", err)
		}
		select {
		case <-request.Context().Done():
			return nil, err
		case <-time.After(limit/2 + rand.N(limit/2)):
		}
	}
}

func isFromReflector(request *http.Request) bool {
	return request.URL.Query().Get("watch") == "true" || paging.IsReflectorList(request.Context())
}

// WrappedRoundTripper lets client-go reach the transport, for example to close its idle connections.
func (r watchRedialer) WrappedRoundTripper() http.RoundTripper { return r.next }
