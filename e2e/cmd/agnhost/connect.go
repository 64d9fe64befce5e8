package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// connect opens a TCP connection, or sends a UDP datagram and waits for a reply. As in Kubernetes' agnhost, the error
// starts with a keyword for the cause: TIMEOUT, DNS, REFUSED or OTHER.
func connect(protocol, to string, timeout time.Duration) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if timeout > 0 {
		go func() { sleepInSteps(timeout); cancel() }()
	}
	conn, err := (&net.Dialer{}).DialContext(ctx, protocol, to)
	if err == nil {
		defer conn.Close()
		if protocol == "tcp" {
			return nil
		}
		context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })
		if _, err = fmt.Fprintln(conn, "hostname"); err == nil {
			_, err = conn.Read(make([]byte, 1024))
		}
	}
	var dns *net.DNSError
	var netErr net.Error
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil || errors.As(err, &netErr) && netErr.Timeout():
		return errors.New("TIMEOUT")
	case errors.As(err, &dns):
		return fmt.Errorf("DNS: %w", err)
	case errors.Is(err, unix.ECONNREFUSED):
		return errors.New("REFUSED")
	default:
		return fmt.Errorf("OTHER: %w", err)
	}
}

// sleepInSteps sleeps for at least d, in many short steps. On an overloaded machine each step takes longer than
// requested, so the timeout grows with the load, which also delays the servers' responses.
func sleepInSteps(d time.Duration) {
	const step = 10 * time.Millisecond
	for range d / step {
		time.Sleep(step)
	}
}
