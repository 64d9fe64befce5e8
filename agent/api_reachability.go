package agent

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay/wireguard"
)

// apiReachability records whether the agent's connections to the API server fail. It sends no requests of its own,
// because the watches keep dialing during an outage. The zero value is ready to use.
type apiReachability struct {
	mu           sync.Mutex
	failingSince time.Time // zero after any response
	address      string
	failure      *net.OpError // of the last attempt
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
	case isNetworkError && failure.Op == "dial" && request.Context().Err() == nil:
		t.state.failingSince = cmp.Or(t.state.failingSince, time.Now())
		t.state.address, t.state.failure = request.URL.Host, failure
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
	p := agentapi.Problem{Code: agentapi.CodeAPIServerUnreachable, Detail: fmt.Sprintf("the agent cannot connect to the API server at %s: %v", a.address, a.failure)}
	// The error does not prove a missing route, because a router can cause ENETUNREACH too.
	if dialed, ok := a.failure.Addr.(*net.TCPAddr); ok {
		_, err := new(wireguard.Interfaces).SourceTo(dialed.AddrPort().Addr().Unmap())
		if call, ok := errors.AsType[*os.SyscallError](err); ok && call.Syscall == "connect" {
			p.Effect = "New pods cannot start on the node, and policy changes do not reach it."
			p.Remedy = fmt.Sprintf("The node has no usable route to %s. Add a default route, or one for the Service range through the node's network interface.", dialed.IP)
		}
	}
	return problems.AfterGrace(time.Since(a.failingSince), p)
}
