//go:build e2e

package faults

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// shortestResetDelay is the agents' setting. With the default, most faults would end before a wrong reset was due.
const shortestResetDelay = "connections: {resetAfter: 1s}"

// Each heldConnection has its own port in this range, on which trusted pods accept trusted and untrusted pods.
const firstHeldPort, lastHeldPort = 9100, 9199

type activity string

const idle, writing activity = "idle", "writing"

// heldConnection is a TCP connection that stays open for as long as both of its pods exist. It is opened again when a
// pod has been replaced.
type heldConnection struct {
	verdict  verdict
	activity activity
	from, to *endpoint
	port     uint16

	open bool // guarded by trafficGenerator.mu
}

func (c *heldConnection) String() string {
	return fmt.Sprintf("the %s connection from %s to %s (tcp %d)", c.activity, c.from, c.to, c.port)
}

// connectionReset is the failure of a heldConnection at either end, while both of its pods existed.
type connectionReset struct {
	connection *heldConnection
	at         time.Time
	err        error
}

// addHeldConnections defines connections that the policies allow by the pods' labels. It adds denied ones as a control.
func addHeldConnections(t *trafficGenerator, nodes []*node) {
	add := func(v verdict, from, to *endpoint) {
		for _, a := range []activity{idle, writing} {
			t.held = append(t.held, &heldConnection{verdict: v, activity: a, from: from, to: to, port: uint16(firstHeldPort + len(t.held))})
		}
	}
	for _, n := range nodes {
		add(allowed, n.trustedPod, n.next.trustedPod)
		// The action pod-label changes the identity of these clients.
		add(allowed, n.untrustedPod, n.trustedPod)
		add(allowed, n.untrustedPod, n.next.trustedPod)
		add(denied, n.trustedPod, n.next.untrustedPod)
	}
}

// hold keeps a connection open and records its resets, until the context ends or a denied connection is reset.
func (t *trafficGenerator) hold(ctx context.Context, c *heldConnection) {
	for ; ctx.Err() == nil; time.Sleep(probeInterval) {
		from, to := t.socketsOf(c.from), t.socketsOf(c.to)
		if from == nil || to == nil {
			continue
		}
		client, server, err := connectPair(from, to, c.port)
		if err != nil {
			continue
		}
		t.mu.Lock()
		c.open = true
		t.mu.Unlock()
		podsRemain := func() bool { return t.socketsOf(c.from) == from && t.socketsOf(c.to) == to }
		err = c.useWhile(podsRemain, client, server)
		// The test detaches an endpoint before it deletes the pod or reboots the node.
		wasReset := podsRemain()
		t.mu.Lock()
		c.open = false
		if wasReset {
			t.resets = append(t.resets, connectionReset{c, time.Now(), err})
		}
		t.mu.Unlock()
		if c.verdict == denied {
			return
		}
	}
}

// connectPair returns both ends of a new connection without keepalives.
func connectPair(from, to *endpointSockets, port uint16) (client, server net.Conn, err error) {
	address := netip.AddrPortFrom(to.ip, port).String()
	var listener net.Listener
	if err := nsenter.Path(to.netnsPath, func() (err error) {
		listener, err = (&net.ListenConfig{KeepAlive: -1}).Listen(context.Background(), "tcp4", address)
		return err
	}); err != nil {
		return nil, nil, err
	}
	defer listener.Close()
	if err := nsenter.Path(from.netnsPath, func() (err error) {
		client, err = (&net.Dialer{KeepAlive: -1, Timeout: tcpTimeout}).Dial("tcp4", address)
		return err
	}); err != nil {
		return nil, nil, err
	}
	_ = listener.(*net.TCPListener).SetDeadline(time.Now().Add(tcpTimeout))
	if server, err = listener.Accept(); err != nil {
		closeWithReset(client)
	}
	return client, server, err
}

// useWhile returns the first error at either end, or nil once the condition is false. It closes both ends.
func (c *heldConnection) useWhile(condition func() bool, ends ...net.Conn) error {
	failures := make(chan error, len(ends))
	for _, conn := range ends {
		defer closeWithReset(conn)
		go func() {
			_, err := io.Copy(io.Discard, conn)
			failures <- cmp.Or(err, io.EOF) // a read gets EOF if a write has taken the error
		}()
	}
	for condition() {
		select {
		case err := <-failures:
			return err
		case <-time.After(probeInterval):
		}
		if c.activity == writing {
			for _, conn := range ends {
				_, _ = conn.Write([]byte{0}) // the reader reports a failure
			}
		}
	}
	return nil
}

// requireHeldOpen returns an error unless all held connections with the given verdict are open.
func (t *trafficGenerator) requireHeldOpen(v verdict) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.held {
		if c.verdict == v && !c.open {
			return fmt.Errorf("%s is not open", c)
		}
	}
	return nil
}

// requireDeniedResets returns an error until a reset of each denied connection has been recorded. That shows that every
// agent sends resets, and that the test would notice a wrong one.
func (t *trafficGenerator) requireDeniedResets() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.held {
		if c.verdict == denied && !slices.ContainsFunc(t.resets, func(r connectionReset) bool { return r.connection == c }) {
			return fmt.Errorf("%s was not reset", c)
		}
	}
	return nil
}

func findWrongResets(h *roundHistory) (violations []string) {
	for _, r := range h.resets {
		if r.connection.verdict == allowed {
			violations = append(violations, fmt.Sprintf("%s ended at %s: %v", r.connection, formatLogTime(r.at), r.err))
		}
	}
	return violations
}
