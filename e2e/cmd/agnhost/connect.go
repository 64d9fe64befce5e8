package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// connect opens a TCP connection, or sends a UDP datagram and waits for a reply. The error starts with upstream's
// keyword for the cause: TIMEOUT, DNS, REFUSED or OTHER.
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

// sleepInSteps sleeps for d in short steps. On an overloaded machine every step overruns, which extends the timeout
// just when servers also respond late.
func sleepInSteps(d time.Duration) {
	const step = 10 * time.Millisecond
	for range d / step {
		time.Sleep(step)
	}
}
