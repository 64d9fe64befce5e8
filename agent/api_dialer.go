package agent

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	apiDialTimeout = 10 * time.Second
	// apiFallbackDelay is the head start of each address of the API server over the next one.
	apiFallbackDelay = time.Second
	// apiDeadConnectionTimeout is how long packets may stay unacknowledged before the kernel closes the connection. By
	// default, client-go takes 30 to 45 seconds to notice a dead connection, and the node enforces outdated policies
	// meanwhile.
	apiDeadConnectionTimeout = 20 * time.Second
)

// apiDialer connects to the API server. If the Service address fails, as after "nft flush ruleset" has removed
// kube-proxy's rules, the dialer tries the Service's endpoints. TLS still verifies the certificate against the Service
// address.
type apiDialer struct {
	service   string // host:port
	endpoints func() []netip.AddrPort
	dial      func(ctx context.Context, network, address string) (net.Conn, error)
}

func newAPIDialer(service string, endpoints func() []netip.AddrPort) apiDialer {
	d := &net.Dialer{
		Timeout:         apiDialTimeout,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 5 * time.Second},
		Control: func(_, _ string, socket syscall.RawConn) (optionErr error) {
			err := socket.Control(func(fd uintptr) {
				optionErr = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(apiDeadConnectionTimeout.Milliseconds()))
			})
			return cmp.Or(err, optionErr)
		},
	}
	return apiDialer{service, endpoints, d.DialContext}
}

// DialContext returns the first connection that succeeds, or the error of the first attempt that failed.
func (d apiDialer) DialContext(ctx context.Context, network, address string) (_ net.Conn, firstErr error) {
	addresses := []string{address}
	if address == d.service { // a connection to an HTTP proxy has no fallback
		for _, endpoint := range d.endpoints() {
			addresses = append(addresses, endpoint.String())
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	connected, failed := make(chan net.Conn), make(chan error, len(addresses))
	attempt := func(address string) {
		conn, err := d.dial(ctx, network, address)
		if err != nil {
			failed <- err
			return
		}
		select {
		case connected <- conn:
		case <-ctx.Done():
			_ = conn.Close() // the connection is unused, so an error loses no data
			failed <- ctx.Err()
		}
	}
	for started, failures := 0, 0; failures < len(addresses); {
		var next <-chan time.Time
		if started < len(addresses) {
			go attempt(addresses[started])
			started, next = started+1, time.After(apiFallbackDelay)
		}
		select {
		case conn := <-connected:
			return conn, nil
		case err := <-failed:
			failures, firstErr = failures+1, cmp.Or(firstErr, err)
		case <-next:
		}
	}
	return nil, firstErr
}
