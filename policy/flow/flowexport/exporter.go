// Package flowexport writes flow records as JSON lines to the standard output of a separate container, where a log
// collector finds them apart from the agent's log.
//
// The agent runs an Exporter, and the container runs Print. They share a Unix socket. The Exporter sends a batch of
// lines followed by an empty line, and Print acknowledges the batch with one byte once it has written it.
//
// Invariants:
//   - A slow or absent reader delays nothing but the export, and the agent's exit by at most drainTimeout.
//   - No record is sent twice.
//   - Wherever records may be missing, the stream has a loss record: after a full queue, after a batch that was not
//     acknowledged, and at each start of the agent.
//
// Out of scope: storing and rotating the output, which the container runtime does.
package flowexport

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/flow"
)

// SocketPath is the path of the Exporter's socket. It is in a volume that only the agent and the container "flows"
// mount.
const SocketPath = "/flow-export/socket"

const (
	maxBatchBytes = 64 << 10
	// drainTimeout is how long a stopping agent waits for its last records to be written.
	drainTimeout = time.Second
)

// Options holds the configuration and dependencies of an Exporter.
type Options struct {
	Log    *slog.Logger
	Node   string
	Socket string
	// Subscription selects the records to export.
	flow.Subscription
	// Follow calls handle with the node's selected records, until ctx is canceled.
	Follow func(ctx context.Context, s flow.Subscription, take func([]flow.Record)) error
}

// Exporter sends a node's flow records to Print.
type Exporter struct {
	Options
	queue *queue
	conn  net.Conn // used only by the goroutine of serve; nil until Print connects

	mu           sync.Mutex
	listenErr    error
	waitingSince time.Time // when the current batch was ready; zero if there is none
}

// New returns an Exporter. Run starts it.
func New(o Options) *Exporter { return &Exporter{Options: o, queue: newQueue(o.Node)} }

// Counts returns the number of records that were exported, and of those that loss records report as missing.
func (e *Exporter) Counts() (exported, lost uint64) { return e.queue.counts() }

// Problems returns a problem if records are not being exported.
func (e *Exporter) Problems() []agentapi.Problem {
	e.mu.Lock()
	defer e.mu.Unlock()
	p := agentapi.Problem{Code: agentapi.CodeFlowExportStalled}
	switch {
	case errors.Is(e.listenErr, fs.ErrNotExist):
		p.Detail = "flows.export is set, but the agent's pod has no container named flows"
		p.Remedy = "Patch the DaemonSet with flow-export.yaml, as docs/operations/flows.md describes."
	case e.listenErr != nil:
		p.Detail = e.listenErr.Error()
	case !e.waitingSince.IsZero() && time.Since(e.waitingSince) >= problems.Of(p.Code).Grace:
		p.Detail = "the container named flows has accepted no record since " + e.waitingSince.UTC().Format(time.RFC3339)
	default:
		return nil
	}
	return []agentapi.Problem{problems.WithDefaults(p)}
}

// Run exports records until ctx is canceled. It never fails, because the agent must work without the export.
func (e *Exporter) Run(ctx context.Context) error {
	for _, v := range []flow.Verdict{flow.Denied, flow.Allowed} {
		if e.Verdict == "" || e.Verdict == v {
			e.queue.markStart(v)
		}
	}
	sendCtx, stopSending := context.WithCancel(context.WithoutCancel(ctx))
	defer stopSending()
	recordsEnded := make(chan struct{})
	var sender sync.WaitGroup
	sender.Go(func() {
		if err := e.serve(sendCtx, recordsEnded); err != nil && sendCtx.Err() == nil {
			e.Log.Warn("cannot export flow records", "error", err)
			e.mu.Lock()
			defer e.mu.Unlock()
			e.listenErr = err
		}
	})
	if err := e.Follow(ctx, e.Subscription, e.queue.add); err != nil {
		e.Log.Warn("cannot export flow records", "error", err)
		<-ctx.Done()
	}
	close(recordsEnded)
	defer time.AfterFunc(drainTimeout, stopSending).Stop()
	sender.Wait()
	return nil
}

// serve sends queued records until followed is closed and the queue is empty, or until ctx is canceled.
func (e *Exporter) serve(ctx context.Context, recordsEnded <-chan struct{}) error {
	_ = os.Remove(e.Socket) // left by the previous agent, if it crashed
	listener, err := net.Listen("unix", e.Socket)
	if err != nil {
		return err
	}
	defer func() { _ = listener.Close(); e.disconnect() }()
	defer context.AfterFunc(ctx, func() { _ = listener.Close() })()
	queued := e.queue.changed.Subscribe()
	for isLast := false; !isLast; {
		select {
		case <-queued:
		case <-recordsEnded:
			isLast = true
		}
		for records := e.queue.take(); len(records) > 0; {
			lines, n := encodeBatch(records)
			if err := e.send(ctx, listener, lines, records[:n]); err != nil {
				return err
			}
			records = records[n:]
		}
	}
	return nil
}

// encodeBatch encodes records until the batch is full, and returns it with the number of its records.
func encodeBatch(records []flow.Record) (lines []byte, n int) {
	for ; n < len(records) && len(lines) < maxBatchBytes; n++ {
		// Marshal fails only for a time after the year 9999.
		if line, err := json.Marshal(records[n]); err == nil {
			lines = append(append(lines, line...), '\n')
		}
	}
	return append(lines, '\n'), n
}

// send sends one batch, and waits for Print to connect if necessary. It fails only if ctx is canceled.
func (e *Exporter) send(ctx context.Context, listener net.Listener, lines []byte, records []flow.Record) error {
	e.setWaitingSince(time.Now())
	defer e.setWaitingSince(time.Time{})
	for {
		if e.conn == nil {
			conn, err := task.Retry(ctx, e.Log, "flow export socket", func() (net.Conn, error) {
				conn, err := listener.Accept()
				return conn, task.IgnoreCanceled(ctx, err)
			})
			if conn == nil {
				return errors.Join(err, ctx.Err())
			}
			e.conn = conn
		}
		written, err := exchange(ctx, e.conn, lines)
		if err == nil {
			e.queue.acknowledge(records)
			return nil
		}
		e.disconnect()
		// Print writes only complete batches, so an incomplete one can be sent again without duplicates.
		if written == len(lines) {
			e.Log.Warn("flow records may be missing from the export", "records", len(records), "error", err)
			e.queue.abandon(records)
			return ctx.Err()
		}
	}
}

// exchange writes a batch and reads its acknowledgment. It returns the number of bytes written.
func exchange(ctx context.Context, conn net.Conn, lines []byte) (written int, err error) {
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if written, err = conn.Write(lines); err != nil {
		return written, fmt.Errorf("send records: %w", err)
	}
	if _, err := io.ReadFull(conn, make([]byte, 1)); err != nil {
		return written, fmt.Errorf("wait for the container named flows: %w", err)
	}
	return written, nil
}

func (e *Exporter) disconnect() {
	if e.conn != nil {
		_ = e.conn.Close()
		e.conn = nil
	}
}

func (e *Exporter) setWaitingSince(t time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.waitingSince = t
}
