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
	idleDuration = 20 * time.Second
	// The host's speed drifts by 20% within seconds, which is more than the difference between contenders. The
	// contenders are therefore measured in many short, alternating turns.
	turnCount    = 9
	turnDuration = 200 * time.Millisecond
)

// contenderResult holds a contender's results so far in one run.
type contenderResult struct {
	*contender
	values rowValues
	err    error // why some values are missing
}

// measureSteadyState measures idle CPU use and traffic, which need no cluster changes, while all agents run. It leaves
// the agents suspended.
func (l *Lab) measureSteadyState(ctx context.Context, order []*contender) ([]*contenderResult, error) {
	if err := l.signalAgents(unix.SIGCONT, order...); err != nil {
		return nil, err
	}
	var all []*contenderResult
	for _, c := range order {
		all = append(all, &contenderResult{c, rowValues{}, errors.Join(l.awaitAgentResponsive(ctx, c), l.flushConntrack(c))})
	}
	l.measureIdleCPU(all)
	for _, t := range l.trafficBenchmarks() {
		t.measureInTurns(all)
	}
	for _, m := range all {
		m.err = errors.Join(m.err, l.flushConntrack(m.contender))
	}
	return all, l.signalAgents(unix.SIGSTOP, order...)
}

// measureIdleCPU measures the CPU use of the idle agents.
func (l *Lab) measureIdleCPU(all []*contenderResult) {
	for _, m := range all {
		m.err = errors.Join(m.err, l.awaitAgentIdle(m.contender))
	}
	before, errs := make([]time.Duration, len(all)), make([]error, len(all))
	for i, m := range all {
		before[i], errs[i] = l.agentCPUTime(m.contender)
	}
	time.Sleep(idleDuration)
	for i, m := range all {
		after, err := l.agentCPUTime(m.contender)
		if err = errors.Join(errs[i], err); err == nil && m.program != "" {
			m.values[rowIdle] = 100 * (after - before[i]).Seconds() / idleDuration.Seconds()
		}
		m.err = errors.Join(m.err, err)
	}
}

// trafficBenchmark measures one kind of traffic between two pods on the same node.
type trafficBenchmark struct {
	row         rowTitle
	measureTurn func(*contender) (float64, error)
}

func (l *Lab) trafficBenchmarks() []trafficBenchmark {
	opening := func(from, to string) func(*contender) (float64, error) {
		return func(c *contender) (float64, error) {
			all, err := measureConnects(l.podEndpoint(from, c), l.podEndpoint(to, c), 1, turnDuration)
			return toMicroseconds(window.PercentilesOf(all).P50), err
		}
	}
	return []trafficBenchmark{
		// cpuPerUnit returns ns per byte, which equals the row's unit, s per GB
		{rowStream, func(c *contender) (float64, error) {
			return l.cpuPerUnit(c, func() (int, error) {
				return streamTCP(l.podEndpoint(roleClient, c), l.podEndpoint(roleServer, c), 1, turnDuration)
			})
		}},
		{rowEcho, func(c *contender) (float64, error) {
			ns, err := l.cpuPerUnit(c, func() (int, error) {
				return echoUDP(l.podEndpoint(roleClient, c), l.podEndpoint(roleServer, c), 1, turnDuration)
			})
			return toMicroseconds(time.Duration(ns)), err
		}},
		{rowConnect, opening(roleClient, roleServer)},
		{rowConnectUnisolated, opening(rolePlainClient, rolePlainServer)},
		{rowConnectionRate, func(c *contender) (float64, error) {
			start := time.Now()
			all, err := measureConnects(l.podEndpoint(roleClient, c), l.podEndpoint(roleServer, c), concurrentDialers, turnDuration)
			return float64(len(all)) / time.Since(start).Seconds(), err
		}},
	}
}

// measureInTurns alternates between the contenders, and records the median of each one's turns. A contender whose turn
// fails gets no further turns and no result.
func (t trafficBenchmark) measureInTurns(all []*contenderResult) {
	numbers := make([][]float64, len(all))
	for turn := range turnCount {
		for i, m := range all {
			if len(numbers[i]) < turn {
				continue
			}
			n, err := t.measureTurn(m.contender)
			if m.err = errors.Join(m.err, err); err == nil {
				numbers[i] = append(numbers[i], n)
			}
		}
	}
	for i, m := range all {
		if slices.Sort(numbers[i]); len(numbers[i]) == turnCount {
			m.values[t.row] = numbers[i][turnCount/2]
		}
	}
}
