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

	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/stream"
)

// AllRecords asks all agents. It returns their records in order, and of each agent why it did not answer.
func (k *Client) AllRecords(ctx context.Context, agents []Agent, q flow.Query) (all []flow.Record, failed []error) {
	answers, failed := make([][]flow.Record, len(agents)), make([]error, len(agents))
	var group errgroup.Group
	group.SetLimit(Concurrency)
	for i, a := range agents {
		group.Go(func() error {
			failed[i] = k.Records(ctx, a, q, func(r flow.Record) error {
				answers[i] = append(answers[i], r)
				return nil
			})
			return nil
		})
	}
	_ = group.Wait() // no function returns an error
	all = slices.DeleteFunc(slices.Concat(answers...), func(r flow.Record) bool { return repeats(r, agents, failed) })
	flow.Sort(all)
	return all, failed
}

// repeats says whether a node only heard a record of another, which was asked, too, and did not fail.
func repeats(r flow.Record, asked []Agent, failed []error) bool {
	i := slices.IndexFunc(asked, func(a Agent) bool { return a.Node == r.Node })
	return r.Heard && i >= 0 && (i >= len(failed) || failed[i] == nil)
}

const (
	// patience is how long a record waits for earlier ones of other nodes.
	patience = time.Second
	// lookEvery is how often those that have waited are shown, and askAgain when a node that did not answer is asked again.
	lookEvery     = patience / 4
	RetryInterval = 5 * time.Second
)

// Follower takes records in the order of their times, and hears which nodes do not answer. It is called by one goroutine.
type Follower struct {
	Take func(flow.Record) error
	Warn func(string)
}

// Follow hands on records as they come, until ctx ends or nobody takes them. While they are not taken, they wait in the nodes' memory, and
// those that find no room there any more are counted.
func (k *Client) Follow(ctx context.Context, agents []Agent, q flow.Query, by Follower) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	came, said := make(chan flow.Record), make(chan string)
	for _, a := range agents {
		go k.followNode(ctx, a, q, came, said)
	}
	var m merger
	look := time.NewTicker(lookEvery)
	defer look.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case text := <-said:
			by.Warn(text)
		case r := <-came:
			if !repeats(r, agents, nil) {
				m.take(r, time.Now())
			}
		case now := <-look.C:
			for _, r := range m.ready(now) {
				if err := by.Take(r); err != nil {
					return err
				}
			}
		}
	}
}

// followNode hands on the records of a node, and asks again when it ceases to answer: by then it may have another agent.
func (k *Client) followNode(ctx context.Context, a Agent, q flow.Query, came chan<- flow.Record, said chan<- string) {
	last := time.Now()
	for before := ""; ; {
		err := k.Records(ctx, a, q, func(r flow.Record) error {
			last = r.Time
			select {
			case came <- r:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
		text := fmt.Sprintf("%s is not responding, retrying every %s: %v", a.Node, RetryInterval, err)
		if err == nil {
			text = fmt.Sprintf("%s closed the flow stream, reconnecting: if its agent restarted, earlier records are lost", a.Node)
		}
		if text != before {
			select {
			case said <- text:
			case <-ctx.Done():
			}
		}
		before = text
		select {
		case <-ctx.Done():
			return
		case <-time.After(RetryInterval):
		}
		q.Last, q.Since = 0, last.Add(1)
		if agents, err := k.Agents(ctx); err == nil {
			if i := slices.IndexFunc(agents, func(b Agent) bool { return b.Node == a.Node }); i >= 0 {
				a = agents[i]
			}
		}
	}
}

// Records asks one agent, and hands on what it answers, until it has no more or is silent.
func (k *Client) Records(ctx context.Context, a Agent, q flow.Query, do func(flow.Record) error) error {
	if reason := k.absent(a); reason != "" {
		return errors.New(reason)
	}
	text, err := json.Marshal(q)
	if err != nil {
		return fmt.Errorf("write query: %w", err)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	from, to := io.Pipe()
	held, release := io.Pipe() // the other end ends with its standard input
	defer func() { _ = release.Close() }()
	w := newWatched(to, k.Timeout, cancel)
	go func() {
		defer w.stop()
		err := k.stream(ctx, a.Pod.Name, []string{"/kith", "flows", "--asked", string(text)}, held, w)
		if cause := context.Cause(ctx); cause != nil {
			err = cause
		}
		to.CloseWithError(err)
	}()
	err = stream.Lines(from, do)
	from.CloseWithError(err)
	if err != nil {
		return fmt.Errorf("exec in pod %s: %w", a.Pod.Name, err)
	}
	return nil
}

// watched cancels when nothing is written for too long. The time that a write takes does not count: then we are slow.
type watched struct {
	io.Writer
	timer *time.Timer
	limit time.Duration
}

// newWatched adds the pause between two signs of life to the limit; 0 is none.
func newWatched(w io.Writer, limit time.Duration, cancel context.CancelCauseFunc) watched {
	if limit == 0 {
		return watched{Writer: w}
	}
	limit += Heartbeat
	return watched{w, time.AfterFunc(limit, func() { cancel(fmt.Errorf("timed out after %s", limit)) }), limit}
}

func (w watched) Write(b []byte) (int, error) {
	w.stop()
	n, err := w.Writer.Write(b)
	if w.timer != nil {
		w.timer.Reset(w.limit)
	}
	return n, err
}

func (w watched) stop() {
	if w.timer != nil {
		w.timer.Stop()
	}
}

// merger puts the records of several nodes in order.
type merger struct{ waiting []arrival }

type arrival struct {
	flow.Record
	came time.Time
}

func (m *merger) take(r flow.Record, now time.Time) { m.waiting = append(m.waiting, arrival{r, now}) }

// ready returns the records that have waited long enough, and all that are not later than these.
func (m *merger) ready(now time.Time) []flow.Record {
	var until time.Time
	for _, a := range m.waiting {
		if now.Sub(a.came) >= patience && a.Time.After(until) {
			until = a.Time
		}
	}
	var out []flow.Record
	m.waiting = slices.DeleteFunc(m.waiting, func(a arrival) bool {
		if a.Time.After(until) {
			return false
		}
		out = append(out, a.Record)
		return true
	})
	flow.Sort(out)
	return out
}

// Heartbeat is how often a node that is asked shows that it is there.
const Heartbeat = 3 * time.Second
