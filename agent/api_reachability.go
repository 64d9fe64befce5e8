package agent

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

// apiReachability records whether the agent's connections to the API server fail. It sends no requests of its own,
// because the watches keep dialing during an outage. The zero value is ready to use.
type apiReachability struct {
	mu           sync.Mutex
	failingSince time.Time // zero after any response
	address      string
}

// observe returns a transport that records the outcome of each request that it passes to next.
func (a *apiReachability) observe(next http.RoundTripper) http.RoundTripper {
	return observedTransport{next, a}
}

type observedTransport struct {
	next  http.RoundTripper
	state *apiReachability
}

func (t observedTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := t.next.RoundTrip(request)
	t.state.mu.Lock()
	defer t.state.mu.Unlock()
	failure, isNetworkError := errors.AsType[*net.OpError](err)
	switch {
	case err == nil:
		t.state.failingSince = time.Time{}
	case isNetworkError && failure.Op == "dial" && request.Context().Err() == nil && t.state.failingSince.IsZero():
		t.state.failingSince, t.state.address = time.Now(), request.URL.Host
	}
	return response, err
}

// WrappedRoundTripper lets client-go reach the transport, for example to close its idle connections.
func (t observedTransport) WrappedRoundTripper() http.RoundTripper { return t.next }

func (a *apiReachability) problems() []agentapi.Problem {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.failingSince.IsZero() {
		return nil
	}
	return problems.AfterGrace(time.Since(a.failingSince), agentapi.Problem{
		Code: agentapi.CodeAPIServerUnreachable, Detail: fmt.Sprintf("the agent cannot connect to the API server at %s", a.address),
	})
}
