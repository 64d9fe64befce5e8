package peers

import (
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/window"
)

const (
	// idleDuration is long enough to include the agents' periodic tasks.
	idleFor = 20 * time.Second
	// The host's speed drifts by 20% within seconds, which is more than the contenders differ. They are therefore
	// measured in many short, alternating turns.
	turns   = 9
	turnFor = 200 * time.Millisecond
)

// contenderResult holds a contender's results so far in one run.
type measured struct {
	*contender
	values values
	err    error // why some values are missing
}

// measureSteadyState measures idle CPU use and traffic, which need no cluster changes, while all agents run. It leaves
// the agents suspended.
func (l *Lab) together(ctx context.Context, order []*contender) ([]*measured, error) {
	if err := l.signal(unix.SIGCONT, order...); err != nil {
		return nil, err
	}
	var all []*measured
	for _, c := range order {
		all = append(all, &measured{c, values{}, errors.Join(l.awake(ctx, c), l.forget(c))})
	}
	l.idle(all)
	for _, t := range l.traffic() {
		t.byTurns(all)
	}
	for _, m := range all {
		m.err = errors.Join(m.err, l.forget(m.contender))
	}
	return all, l.signal(unix.SIGSTOP, order...)
}

// measureIdleCPU measures the CPU use of the idle agents.
func (l *Lab) idle(all []*measured) {
	for _, m := range all {
		m.err = errors.Join(m.err, l.calm(m.contender))
	}
	before, errs := make([]time.Duration, len(all)), make([]error, len(all))
	for i, m := range all {
		before[i], errs[i] = l.agent(m.contender)
	}
	time.Sleep(idleFor)
	for i, m := range all {
		after, err := l.agent(m.contender)
		if err = errors.Join(errs[i], err); err == nil && m.program != "" {
			m.values[rowIdle] = 100 * (after - before[i]).Seconds() / idleFor.Seconds()
		}
		m.err = errors.Join(m.err, err)
	}
}

// trafficBenchmark measures one kind of traffic between two pods on the same node.
type traffic struct {
	row  row
	turn func(*contender) (float64, error)
}

func (l *Lab) traffic() []traffic {
	opening := func(from, to string) func(*contender) (float64, error) {
		return func(c *contender) (float64, error) {
			all, err := connect(l.end(from, c), l.end(to, c), 1, turnFor)
			return micro(window.SpreadOf(all).P50), err
		}
	}
	return []traffic{
		{rowStream, func(c *contender) (float64, error) { // ns per byte equals s per GB
			return l.cost(c, func() (int, error) { return stream(l.end(client, c), l.end(server, c), turnFor) })
		}},
		{rowEcho, func(c *contender) (float64, error) {
			ns, err := l.cost(c, func() (int, error) { return echo(l.end(client, c), l.end(server, c), turnFor) })
			return micro(time.Duration(ns)), err
		}},
		{rowConnect, opening(client, server)},
		{rowConnectFree, opening(free, open)},
		{rowConnections, func(c *contender) (float64, error) {
			began := time.Now()
			all, err := connect(l.end(client, c), l.end(server, c), dialers, turnFor)
			return float64(len(all)) / time.Since(began).Seconds(), err
		}},
	}
}

// measureInTurns alternates between the contenders, and records the median of each one's turns. A contender whose turn
// fails gets no further turns and no result.
func (t traffic) byTurns(all []*measured) {
	numbers := make([][]float64, len(all))
	for turn := range turns {
		for i, m := range all {
			if len(numbers[i]) < turn {
				continue
			}
			n, err := t.turn(m.contender)
			if m.err = errors.Join(m.err, err); err == nil {
				numbers[i] = append(numbers[i], n)
			}
		}
	}
	for i, m := range all {
		if slices.Sort(numbers[i]); len(numbers[i]) == turns {
			m.values[t.row] = numbers[i][turns/2]
		}
	}
}
