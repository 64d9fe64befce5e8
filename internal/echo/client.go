package echo

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	// maxConcurrentRequests is the maximum number of requests that run at the same time.
	maxConcurrentRequests = 64
	// retryDelay is the delay between two attempts.
	retryDelay = 100 * time.Millisecond
	// keepaliveInterval is the interval at which one byte is sent on a connection that is held open.
	keepaliveInterval = 200 * time.Millisecond
	// maxAttemptTimeout caps the timeout of one attempt, unless a quarter of the request's total timeout is longer.
	maxAttemptTimeout = 5 * time.Second
	// maxClientLifetime is the time after which a client exits in any case.
	maxClientLifetime = 5 * time.Minute
)

// Client reads a JSON list of requests from in, runs them concurrently, and writes the replies to out. It returns early
// if in is closed.
func Client(ctx context.Context, in io.Reader, out io.Writer) error {
	var requests []Request
	if err := json.NewDecoder(in).Decode(&requests); err != nil {
		return fmt.Errorf("read the requests: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, maxClientLifetime)
	defer cancel()
	go func() {
		_, _ = io.Copy(io.Discard, in)
		cancel()
	}()
	var mu sync.Mutex
	var failed error
	lines := json.NewEncoder(out)
	send := func(r Reply) {
		mu.Lock()
		defer mu.Unlock()
		if err := lines.Encode(r); err != nil {
			failed = fmt.Errorf("write a reply: %w", err)
			cancel() // the reader has disconnected
		}
	}
	var all sync.WaitGroup
	slots := make(chan struct{}, maxConcurrentRequests)
	for i, req := range requests {
		all.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			req.execute(ctx, func(r Reply) {
				r.Index = i
				send(r)
			})
		})
	}
	all.Wait()
	return failed
}

// execute performs the request and passes each resulting reply to send.
func (req Request) execute(ctx context.Context, send func(Reply)) {
	switch req.Kind {
	case ExpectBlocked:
		send(req.retryUntilBlocked(ctx))
	case HoldOpen:
		req.holdOpen(ctx, send)
	case MeasureThroughput:
		send(req.measureThroughput(ctx))
	default:
		conn, r := req.retryUntilResponse(ctx)
		if conn != nil {
			_ = conn.Close()
		}
		send(r)
	}
}

// retryUntilResponse retries with increasing timeouts until the server responds. The caller must close the returned
// connection, which is nil for UDP and on failure.
//
// Each attempt uses a new connection, because conntrack keeps the NAT decision made for a connection's first packet.
// For example, a connection to a Service that the node does not know yet would never recover.
func (req Request) retryUntilResponse(ctx context.Context) (net.Conn, Reply) {
	ctx, cancel := context.WithTimeout(ctx, req.Timeout)
	defer cancel()
	start := time.Now()
	limit := time.Second
	if req.Once {
		limit = req.Timeout
	}
	for ; ; limit = min(2*limit, max(maxAttemptTimeout, req.Timeout/4)) {
		conn, r, err := req.attempt(ctx, limit)
		if err == nil {
			r.Duration = time.Since(start)
			return conn, r
		}
		if req.Once {
			cancel()
		}
		select {
		case <-ctx.Done():
			return nil, Reply{Error: req.describeError(err), Refused: errors.Is(err, syscall.ECONNREFUSED), Duration: time.Since(start)}
		case <-time.After(retryDelay):
		}
	}
}

// describeError returns a short description of a failed attempt.
func (req Request) describeError(err error) string {
	var name *net.DNSError
	var op *net.OpError
	switch {
	case errors.As(err, &name):
		return name.Error()
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded):
		return fmt.Sprintf("timed out after %s", req.Timeout)
	case errors.As(err, &op):
		return op.Err.Error()
	}
	return err.Error()
}

// attempt connects to the server once and, unless the request's kind is Connect, exchanges data. limit covers both
// steps.
func (req Request) attempt(ctx context.Context, limit time.Duration) (net.Conn, Reply, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, req.Network, req.Address)
	if err != nil || req.Kind == Connect {
		if conn != nil {
			_ = conn.Close()
		}
		return nil, Reply{}, err
	}
	end, _ := ctx.Deadline()
	_ = conn.SetDeadline(end)
	r, err := req.exchange(conn)
	if err != nil || req.Network == "udp" {
		_ = conn.Close()
		return nil, r, err
	}
	_ = conn.SetDeadline(time.Time{})
	return conn, r, nil
}

// exchange sends the request header and payload, and reads the response: the identity line (the server's name and the
// client address that it sees), followed by the server's payload.
func (req Request) exchange(conn net.Conn) (r Reply, err error) {
	bytes := req.Bytes
	want := requestHeader{uint32(bytes), uint32(bytes)}
	if req.Kind == MeasureThroughput {
		want = requestHeader{0, maxBytes}
	}
	if err := binary.Write(conn, binary.BigEndian, want); err != nil {
		return r, err
	}
	if _, err := io.CopyN(conn, zeroReader{}, bytes); err != nil {
		return r, err
	}
	line, err := req.readIdentityLine(conn)
	if err != nil {
		return r, err
	}
	r.Server, r.ClientAddress, _ = strings.Cut(line, " ")
	_, err = io.CopyN(io.Discard, conn, bytes)
	return r, err
}

// readIdentityLine reads the first line of the response, which holds the server's name and the client's address. It
// consumes no data after that line.
func (req Request) readIdentityLine(conn net.Conn) (string, error) {
	b := make([]byte, 128)
	for n := 0; n < len(b); {
		next := b[n : n+1]
		if req.Network == "udp" {
			next = b[n:] // a datagram must be read in one call, or its remainder is lost
		}
		got, err := conn.Read(next)
		if err != nil {
			return "", err
		}
		if n += got; n > 0 && b[n-1] == '\n' {
			return string(b[:n-1]), nil
		}
	}
	return "", errors.New("the response did not come from a test server")
}

// retryUntilBlocked retries until the server stops responding, or the request's timeout expires.
func (req Request) retryUntilBlocked(ctx context.Context) Reply {
	for start := time.Now(); ; {
		conn, r, err := req.attempt(ctx, blockedAfter)
		if conn != nil {
			_ = conn.Close()
		}
		if r.Duration = time.Since(start); err != nil {
			return Reply{Unresponsive: true, Duration: r.Duration}
		}
		if r.Duration > req.Timeout || ctx.Err() != nil {
			return r
		}
		time.Sleep(retryDelay)
	}
}

// holdOpen keeps a connection open until ctx is done or the server closes it. It sends a reply whenever the connection
// stalls or recovers.
func (req Request) holdOpen(ctx context.Context, send func(Reply)) {
	conn, r := req.retryUntilResponse(ctx)
	r.Unresponsive = conn == nil
	send(r)
	if conn == nil {
		return
	}
	defer func() { _ = conn.Close() }()
	received := make(chan struct{})
	go func() {
		defer close(received)
		b := make([]byte, 64)
		for {
			if _, err := conn.Read(b); err != nil {
				return
			}
			select {
			case received <- struct{}{}:
			case <-ctx.Done():
				return
			}
		}
	}()
	keepalive, stall := time.NewTicker(keepaliveInterval), time.NewTimer(blockedAfter)
	defer keepalive.Stop()
	for stalled := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-keepalive.C:
			_, _ = conn.Write([]byte{1}) // ignore the error: the reader goroutine detects a closed connection
		case _, open := <-received:
			if !open {
				send(Reply{Unresponsive: true, Error: "the connection was closed"})
				return
			}
			if stalled {
				stalled = false
				send(r)
			}
			stall.Reset(blockedAfter)
		case <-stall.C:
			stalled = true
			send(Reply{Unresponsive: true})
		}
	}
}

// measureThroughput counts the bytes that the server sends in one second.
func (req Request) measureThroughput(ctx context.Context) Reply {
	conn, r := req.retryUntilResponse(ctx)
	if conn == nil {
		return r
	}
	defer func() { _ = conn.Close() }()
	start := time.Now()
	_ = conn.SetDeadline(start.Add(time.Second))
	r.Bytes, _ = io.CopyN(io.Discard, conn, maxBytes) // the deadline ends the copy
	r.Duration = time.Since(start)
	return r
}
