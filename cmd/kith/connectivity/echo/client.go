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
	"time"
)

const (
	// atOnce bounds the questions that are asked at the same time.
	atOnce = 64
	// again is the pause between two tries.
	again = 100 * time.Millisecond
	// beat is the pause between two bytes on a connection that is held.
	beat = 200 * time.Millisecond
	// longTry is how long one try may take, unless there is much time for all.
	longTry = 5 * time.Second
	// longest is how long a client lives.
	longest = 5 * time.Minute
)

// Client reads questions, asks all of them, and writes the replies. It ends early when its input does.
func Client(ctx context.Context, in io.Reader, out io.Writer) error {
	var questions []Question
	if err := json.NewDecoder(in).Decode(&questions); err != nil {
		return fmt.Errorf("read the requests: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, longest)
	defer cancel()
	go func() {
		_, _ = io.Copy(io.Discard, in)
		cancel()
	}()
	var mu sync.Mutex
	var failed error
	lines := json.NewEncoder(out)
	say := func(r Reply) {
		mu.Lock()
		defer mu.Unlock()
		if err := lines.Encode(r); err != nil {
			failed = fmt.Errorf("write a reply: %w", err)
			cancel() // nobody listens
		}
	}
	var all sync.WaitGroup
	free := make(chan struct{}, atOnce)
	for i, q := range questions {
		all.Go(func() {
			free <- struct{}{}
			defer func() { <-free }()
			q.answer(ctx, func(r Reply) {
				r.Question = i
				say(r)
			})
		})
	}
	all.Wait()
	return failed
}

// answer does what the question asks for.
func (q Question) answer(ctx context.Context, say func(Reply)) {
	switch q.Kind {
	case Deny:
		say(q.untilSilent(ctx))
	case Hold:
		q.hold(ctx, say)
	case Measure:
		say(q.measure(ctx))
	default:
		conn, r := q.untilAnswered(ctx)
		if conn != nil {
			_ = conn.Close()
		}
		say(r)
	}
}

// untilAnswered tries until the server answers, each time longer: a first packet that went astray, as one to a Service that the node
// does not know yet, keeps its connection astray. The connection is the caller's; it is nil by UDP, and with an error.
func (q Question) untilAnswered(ctx context.Context) (net.Conn, Reply) {
	ctx, cancel := context.WithTimeout(ctx, q.Within)
	defer cancel()
	began := time.Now()
	for limit := time.Second; ; limit = min(2*limit, max(longTry, q.Within/4)) {
		conn, r, err := q.once(ctx, limit)
		if err == nil {
			r.Took = time.Since(began)
			return conn, r
		}
		select {
		case <-ctx.Done():
			return nil, Reply{Error: q.explain(err), Took: time.Since(began)}
		case <-time.After(again):
		}
	}
}

// explain says why nobody answered.
func (q Question) explain(err error) string {
	var name *net.DNSError
	var op *net.OpError
	switch {
	case errors.As(err, &name):
		return name.Error()
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded):
		return fmt.Sprintf("timed out after %s", q.Within)
	case errors.As(err, &op):
		return op.Err.Error()
	}
	return err.Error()
}

// once tries once. The time that it may take is for all of it, the connection and what goes over it.
func (q Question) once(ctx context.Context, limit time.Duration) (net.Conn, Reply, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, q.Network, q.Address)
	if err != nil || q.Kind == Connect {
		if conn != nil {
			_ = conn.Close()
		}
		return nil, Reply{}, err
	}
	end, _ := ctx.Deadline()
	_ = conn.SetDeadline(end)
	r, err := q.exchange(conn)
	if err != nil || q.Network == "udp" {
		_ = conn.Close()
		return nil, r, err
	}
	_ = conn.SetDeadline(time.Time{})
	return conn, r, nil
}

// exchange asks the server who it is, and carries the bytes.
func (q Question) exchange(conn net.Conn) (r Reply, err error) {
	bytes := q.Bytes
	want := header{uint32(bytes), uint32(bytes)}
	if q.Kind == Measure {
		want = header{0, MaxBytes}
	}
	if err := binary.Write(conn, binary.BigEndian, want); err != nil {
		return r, err
	}
	if _, err := io.CopyN(conn, zeros{}, bytes); err != nil {
		return r, err
	}
	line, err := q.line(conn)
	if err != nil {
		return r, err
	}
	r.Server, r.Saw, _ = strings.Cut(line, " ")
	_, err = io.CopyN(io.Discard, conn, bytes)
	return r, err
}

// line reads the server's answer, and nothing of what follows it.
func (q Question) line(conn net.Conn) (string, error) {
	b := make([]byte, 128)
	for n := 0; n < len(b); {
		next := b[n : n+1]
		if q.Network == "udp" {
			next = b[n:] // a datagram is read whole, or its rest is lost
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

// untilSilent tries until nobody answers.
func (q Question) untilSilent(ctx context.Context) Reply {
	for began := time.Now(); ; {
		conn, r, err := q.once(ctx, Quiet)
		if conn != nil {
			_ = conn.Close()
		}
		if r.Took = time.Since(began); err != nil {
			return Reply{Silent: true, Took: r.Took}
		}
		if r.Took > q.Within || ctx.Err() != nil {
			return r
		}
		time.Sleep(again)
	}
}

// hold keeps a connection open until the context ends, or the connection.
func (q Question) hold(ctx context.Context, say func(Reply)) {
	conn, r := q.untilAnswered(ctx)
	r.Silent = conn == nil
	say(r)
	if conn == nil {
		return
	}
	defer func() { _ = conn.Close() }()
	heard := make(chan struct{})
	go func() {
		defer close(heard)
		b := make([]byte, 64)
		for {
			if _, err := conn.Read(b); err != nil {
				return
			}
			select {
			case heard <- struct{}{}:
			case <-ctx.Done():
				return
			}
		}
	}()
	speak, quiet := time.NewTicker(beat), time.NewTimer(Quiet)
	defer speak.Stop()
	for silent := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-speak.C:
			_, _ = conn.Write([]byte{1}) // the reader hears of the connection's end
		case _, open := <-heard:
			if !open {
				say(Reply{Silent: true, Error: "the connection was closed"})
				return
			}
			if silent {
				silent = false
				say(r)
			}
			quiet.Reset(Quiet)
		case <-quiet.C:
			silent = true
			say(Reply{Silent: true})
		}
	}
}

// measure counts what the server sends in a second.
func (q Question) measure(ctx context.Context) Reply {
	conn, r := q.untilAnswered(ctx)
	if conn == nil {
		return r
	}
	defer func() { _ = conn.Close() }()
	began := time.Now()
	_ = conn.SetDeadline(began.Add(time.Second))
	r.Bytes, _ = io.CopyN(io.Discard, conn, MaxBytes) // the deadline ends it
	r.Took = time.Since(began)
	return r
}
