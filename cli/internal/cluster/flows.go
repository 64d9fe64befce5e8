package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/stream"
)

// AllRecords queries the agents in parallel and returns their flow records in time order. failed[i] is the error of
// agents[i], or nil if it responded.
func (c *Client) AllRecords(ctx context.Context, agents []Agent, q flow.Query) (all []flow.Record, failed []error) {
	perAgent, failed := make([][]flow.Record, len(agents)), make([]error, len(agents))
	var group errgroup.Group
	group.SetLimit(Concurrency)
	for i, a := range agents {
		group.Go(func() error {
			failed[i] = c.StreamRecords(ctx, a, q, func(r flow.Record) error {
				perAgent[i] = append(perAgent[i], r)
				return nil
			})
			return nil
		})
	}
	_ = group.Wait() // the goroutines always return nil
	all = slices.Concat(perAgent...)
	flow.CopyServices(len(all), func(i int) *flow.Record { return &all[i] })
	all = slices.DeleteFunc(all, func(r flow.Record) bool { return isDuplicate(r, agents, failed) })
	flow.Sort(all)
	return all, failed
}

// isDuplicate reports whether r should be dropped as a duplicate. Agents forward some flow records to other nodes.
// Such a copy is redundant if the node that made the record was also queried successfully.
func isDuplicate(r flow.Record, queried []Agent, failed []error) bool {
	i := slices.IndexFunc(queried, func(a Agent) bool { return a.Node == r.Node })
	return r.FromNotice && i >= 0 && (i >= len(failed) || failed[i] == nil)
}

const (
	// reorderDelay is how long a record is buffered so that earlier records from other nodes can be printed first.
	reorderDelay = time.Second
	// flushInterval is how often buffered records are passed to OnRecord. RetryInterval is the delay before
	// reconnecting to an agent.
	flushInterval = reorderDelay / 4
	RetryInterval = 5 * time.Second
)

// Follower holds the callbacks of Follow, which are all called from one goroutine. OnRecord receives the records in
// time order, and Warn receives messages about nodes that do not respond.
type Follower struct {
	OnRecord func(flow.Record) error
	Warn     func(string)
}

// Follow streams the agents' flow records to follower until ctx is done or follower.OnRecord fails. While OnRecord
// blocks, records queue up in the agents. An agent whose queue overflows drops records and counts the loss.
func (c *Client) Follow(ctx context.Context, agents []Agent, q flow.Query, follower Follower) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	records, warnings := make(chan flow.Record), make(chan string)
	for _, a := range agents {
		go c.followNode(ctx, a, q, records, warnings)
	}
	var m reorderBuffer
	flush := time.NewTicker(flushInterval)
	defer flush.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case text := <-warnings:
			follower.Warn(text)
		case r := <-records:
			m.add(r, time.Now())
		case now := <-flush.C:
			flow.CopyServices(len(m.buffered), func(i int) *flow.Record { return &m.buffered[i].Record })
			for _, r := range m.popReady(now) {
				if isDuplicate(r, agents, nil) {
					continue
				}
				if err := follower.OnRecord(r); err != nil {
					return err
				}
			}
		}
	}
}

// followNode sends one node's flow records to the records channel. When the stream ends, it reconnects, after looking
// up the node's agent pod again in case the pod was replaced.
func (c *Client) followNode(ctx context.Context, a Agent, q flow.Query, records chan<- flow.Record, warnings chan<- string) {
	last := time.Now()
	for lastWarning := ""; ; {
		err := c.StreamRecords(ctx, a, q, func(r flow.Record) error {
			last = r.Time
			select {
			case records <- r:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
		text := fmt.Sprintf("%s is not responding, retrying every %s: %v", a.Node, RetryInterval, err)
		if err == nil {
			text = fmt.Sprintf("%s closed the flow stream, reconnecting: if its agent restarted, earlier records are lost", a.Node)
		}
		if text != lastWarning {
			select {
			case warnings <- text:
			case <-ctx.Done():
			}
		}
		lastWarning = text
		if !task.Sleep(ctx, RetryInterval) {
			return
		}
		q.Last, q.Since = 0, last.Add(1)
		if agents, err := c.Agents(ctx); err == nil {
			if i := slices.IndexFunc(agents, func(b Agent) bool { return b.Node == a.Node }); i >= 0 {
				a = agents[i]
			}
		}
	}
}

// StreamRecords queries one agent and calls onRecord for each flow record, until the stream ends or the agent's
// heartbeat times out.
func (c *Client) StreamRecords(ctx context.Context, a Agent, q flow.Query, onRecord func(flow.Record) error) error {
	if reason := c.unavailableReason(a); reason != "" {
		return errors.New(reason)
	}
	text, err := json.Marshal(q)
	if err != nil {
		return fmt.Errorf("write query: %w", err)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	from, to := io.Pipe()
	stdin, stdinWriter := io.Pipe() // the remote command exits when its standard input is closed
	defer func() { _ = stdinWriter.Close() }()
	w := newIdleWatchdog(to, c.Timeout, cancel)
	go func() {
		defer w.stop()
		err := c.streamInAgent(ctx, a.Pod.Name, []string{"/kith", "flows", "--asked", string(text)}, stdin, w)
		if cause := context.Cause(ctx); cause != nil {
			err = cause
		}
		to.CloseWithError(err)
	}()
	err = stream.DecodeLines(from, onRecord)
	from.CloseWithError(err)
	if err != nil {
		return fmt.Errorf("exec in pod %s: %w", a.Pod.Name, err)
	}
	return nil
}

// idleWatchdog is a Writer that cancels a context if nothing is written for too long. Time spent blocked inside Write
// does not count, because that delay is caused by the local reader, not by the agent.
type idleWatchdog struct {
	io.Writer
	timer *time.Timer
	limit time.Duration
}

// newIdleWatchdog returns a watchdog that calls cancel after limit plus one heartbeat interval without a write. A limit
// of 0 disables it.
func newIdleWatchdog(w io.Writer, limit time.Duration, cancel context.CancelCauseFunc) idleWatchdog {
	if limit == 0 {
		return idleWatchdog{Writer: w}
	}
	limit += HeartbeatInterval
	return idleWatchdog{w, time.AfterFunc(limit, func() { cancel(fmt.Errorf("timed out after %s", limit)) }), limit}
}

func (w idleWatchdog) Write(b []byte) (int, error) {
	w.stop()
	n, err := w.Writer.Write(b)
	if w.timer != nil {
		w.timer.Reset(w.limit)
	}
	return n, err
}

func (w idleWatchdog) stop() {
	if w.timer != nil {
		w.timer.Stop()
	}
}

// reorderBuffer merges the flow records of several nodes into time order.
type reorderBuffer struct{ buffered []bufferedRecord }

type bufferedRecord struct {
	flow.Record
	receivedAt time.Time
}

func (b *reorderBuffer) add(r flow.Record, now time.Time) {
	b.buffered = append(b.buffered, bufferedRecord{r, now})
}

// popReady removes and returns, in time order, every record that has been buffered for reorderDelay, along with any
// record whose timestamp is not later than one of them.
func (b *reorderBuffer) popReady(now time.Time) []flow.Record {
	var until time.Time
	for _, a := range b.buffered {
		if now.Sub(a.receivedAt) >= reorderDelay && a.Time.After(until) {
			until = a.Time
		}
	}
	var out []flow.Record
	b.buffered = slices.DeleteFunc(b.buffered, func(a bufferedRecord) bool {
		if a.Time.After(until) {
			return false
		}
		out = append(out, a.Record)
		return true
	})
	flow.Sort(out)
	return out
}

// HeartbeatInterval is how often an agent writes an empty line to a flow stream, to show that it is alive.
const HeartbeatInterval = 3 * time.Second
