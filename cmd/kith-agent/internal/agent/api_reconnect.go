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
)

// A watch that cannot connect retries after a random delay between half of a limit and the full limit. The limit
// doubles from firstRedialDelay up to maxRedialDelay.
const firstRedialDelay, maxRedialDelay = time.Second, 8 * time.Second

// reconnectPromptly makes the agent's watches resume within seconds after an outage of the API server or of the path to
// it. By default, client-go takes 30 to 45 seconds to notice a dead connection, and then waits up to a minute between
// attempts. Meanwhile the node enforces outdated policies, or is not ready if its agent has just started.
func reconnectPromptly(config *rest.Config, log *slog.Logger) error {
	config.Dial = (&net.Dialer{
		Timeout:         10 * time.Second,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 5 * time.Second, Count: 4},
	}).DialContext
	// With a custom dialer, each client would open its own connection. One transport, which also authenticates, serves
	// them all.
	transport, err := rest.TransportFor(config)
	if err != nil {
		return fmt.Errorf("create API transport: %w", err)
	}
	*config = rest.Config{Host: config.Host, QPS: config.QPS, Burst: config.Burst, UserAgent: config.UserAgent, Transport: watchRedialer{transport, log}}
	return nil
}

// watchRedialer repeats watch requests that fail to connect, so that the reflector's backoff does not grow during an
// outage. Such attempts cost the API server nothing. Its responses, including 429, still reach the reflector and its
// backoff.
type watchRedialer struct {
	next http.RoundTripper
	log  *slog.Logger
}

func (r watchRedialer) RoundTrip(request *http.Request) (*http.Response, error) {
	for limit := firstRedialDelay; ; limit = min(2*limit, maxRedialDelay) {
		response, err := r.next.RoundTrip(request)
		if failure, ok := errors.AsType[*net.OpError](err); !ok || failure.Op != "dial" || request.URL.Query().Get("watch") != "true" {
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

// WrappedRoundTripper lets client-go reach the transport, for example to close its idle connections.
func (r watchRedialer) WrappedRoundTripper() http.RoundTripper { return r.next }
