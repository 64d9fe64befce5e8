package peers

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/e2e/window"
)

// Durations and repetition limits of the measurements in one run.
const (
	changesFor = 6 * time.Second
	changes    = 50
	starts     = 4
	churned    = 20
	seen       = time.Minute      // how long a change may take to have any effect
	never      = 10 * time.Second // sentinel latency for a connection that a policy does not terminate
)

// Run measures all contenders runs times, starting each run with a different contender. It stops early if the next run
// would exceed limit.
func (l *Lab) Run(ctx context.Context, runs int, limit time.Duration) (*Table, error) {
	t := newTable(l.contenders, runs)
	defer func() { _ = l.signal(unix.SIGCONT, l.contenders...) }()
	began := time.Now()
	for run := range runs {
		if done := time.Since(began); run > 0 && done+done/time.Duration(run) > limit {
			break
		}
		first := run % len(l.contenders)
		order := slices.DeleteFunc(slices.Concat(l.contenders[first:], l.contenders[:first]), func(c *contender) bool { return c.failed != nil })
		l.builder.Say("run %d of %d: all at rest, then their traffic by turns", run+1, runs)
		all, err := l.together(ctx, order)
		if err != nil {
			return nil, err
		}
		for _, m := range all {
			l.builder.Say("run %d of %d: policies and pods change under %s", run+1, runs, m.name)
			err := errors.Join(m.err, l.alone(ctx, m.contender, m.values))
			if m.key == "kith" {
				err = errors.Join(err, l.tunnel(ctx, m.values))
			}
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			if err != nil {
				l.builder.Say("%s: %v", m.name, err)
				t.note(run, m.contender, err)
			}
			t.add(run, m.contender, m.values)
		}
	}
	return t, nil
}

// signalAgents sends a signal, SIGSTOP or SIGCONT, to the contenders' agents.
func (l *Lab) signal(s unix.Signal, to ...*contender) (err error) {
	for _, c := range to {
		if c.program != "" && c.failed == nil {
			err = errors.Join(err, l.Signal(c.node, c.program, s))
		}
	}
	return err
}

// measureAlone measures how a contender reacts to policy and pod changes. The other agents must be suspended, because
// they would react too. If a step fails, the results of the other steps are kept.
func (l *Lab) alone(ctx context.Context, c *contender, v values) error {
	if c.program == "" {
		return l.starts(ctx, c, v)
	}
	if err := l.signal(unix.SIGCONT, c); err != nil {
		return err
	}
	defer func() { _ = l.signal(unix.SIGSTOP, c) }()
	failed := []error{l.awake(ctx, c), l.calm(c)}
	for _, step := range []func(context.Context, *contender, values) error{l.changes, l.starts, l.churn} {
		failed = append(failed, step(ctx, c, v), l.forget(c), l.calm(c))
	}
	return errors.Join(failed...)
}

// flushConntrack deletes the benchmark's conntrack entries on a contender's node. All nodes share one kernel hash
// table, so stale entries would slow down the next measurement.
func (l *Lab) forget(c *contender) error {
	for _, role := range []string{client, free} {
		// conntrack prints each deleted entry, and exits with 1 if there was none.
		script := fmt.Sprintf("conntrack -D -s %s >/dev/null || test $? = 1", l.end(role, c).Address)
		if _, err := l.ExecRun(c.node, "sh", "-c", script); err != nil {
			return err
		}
	}
	return nil
}

// awaitAgentIdle waits until a contender's agent uses almost no CPU time.
func (l *Lab) calm(c *contender) error {
	const look, little = 300 * time.Millisecond, 10 * time.Millisecond
	for began := time.Now(); time.Since(began) < seen; {
		before, err := l.agent(c)
		if err != nil {
			return err
		}
		time.Sleep(look)
		after, err := l.agent(c)
		if err != nil {
			return err
		}
		if after-before < little {
			return nil
		}
	}
	return fmt.Errorf("%s does not come to rest", c.program)
}

// awaitAgentResponsive waits until a resumed agent enforces the creation and deletion of a policy.
func (l *Lab) awake(ctx context.Context, c *contender) error {
	if c.program == "" {
		return nil
	}
	k, err := knock(l.end(free, c), l.end(open, c), knockPort, manyPorts, 5*time.Millisecond)
	if err != nil {
		return err
	}
	defer k.stop()
	at, err := l.deny(ctx)
	if err != nil {
		return err
	}
	_, closed := k.closes(at, 50*time.Millisecond, seen)
	if at, err = l.allow(ctx); err != nil {
		return err
	}
	if _, opened := k.opens(at, seen); !closed || !opened {
		return fmt.Errorf("a policy is not followed after %s", seen)
	}
	return nil
}

func micro(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) }
func milli(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

const denying = "deny"

// createDenyPolicy isolates the plain server pods, which no other policy selects. It returns the time of the API
// server's response.
func (l *Lab) deny(ctx context.Context) (time.Time, error) {
	_, err := l.client.NetworkingV1().NetworkPolicies(space).Create(ctx, policy(denying, open, networkingv1.NetworkPolicySpec{}), metav1.CreateOptions{})
	return time.Now(), err
}

func (l *Lab) allow(ctx context.Context) (time.Time, error) {
	err := l.client.NetworkingV1().NetworkPolicies(space).Delete(ctx, denying, metav1.DeleteOptions{})
	return time.Now(), err
}

// measurePolicyChanges measures how quickly a policy takes effect on new connections and on an established one. It
// paces the probes, so that an agent that evaluates new connections serially can keep up.
func (l *Lab) changes(ctx context.Context, c *contender, v values) error {
	pace, err := l.pace(c)
	if err != nil {
		return err
	}
	fresh, err := knock(l.end(free, c), l.end(open, c), knockPort, manyPorts, pace)
	if err != nil {
		return err
	}
	defer fresh.stop()
	held, err := knock(l.end(free, c), l.end(open, c), heldPort, oneHeld, pace)
	if err != nil {
		return err
	}
	defer held.stop()
	flight := max(10*time.Millisecond, 10*pace)
	var denied, cut, opened []time.Duration
	for began := time.Now(); time.Since(began) < changesFor && len(opened) < changes; {
		at, err := l.deny(ctx)
		if err != nil {
			return err
		}
		took, ok := fresh.closes(at, flight, seen)
		if !ok {
			return errors.Join(fmt.Errorf("new connections pass a policy for %s", seen), second(l.allow(ctx)))
		}
		denied = append(denied, took)
		if took, ok = held.closes(at, flight, time.Since(at)+flight); !ok {
			took = never
		}
		cut = append(cut, took)
		if at, err = l.allow(ctx); err != nil {
			return err
		}
		if took, ok = fresh.opens(at, seen); !ok {
			return fmt.Errorf("a deleted policy denies for %s", seen)
		}
		opened = append(opened, took)
		held.opens(at, seen)
	}
	v[rowDenied], v[rowOpens] = milli(window.SpreadOf(denied).P50), milli(window.SpreadOf(opened).P50)
	v[rowOpensLate] = milli(window.SpreadOf(opened).P99)
	if v[rowCut] = milli(window.SpreadOf(cut).P50); v[rowCut] == milli(never) {
		v[rowCut] = math.Inf(1)
	}
	return nil
}

func second(_ time.Time, err error) error { return err }

// probeInterval returns three times the agent's latency for a new connection to an isolated pod, and at least 500 µs.
func (l *Lab) pace(c *contender) (time.Duration, error) {
	k, err := knock(l.end(client, c), l.end(server, c), knockPort, manyPorts, 50*time.Millisecond)
	if err != nil {
		return 0, err
	}
	time.Sleep(500 * time.Millisecond)
	k.stop()
	delay, ok := k.delay()
	if !ok {
		return 0, errors.New("a client does not reach its server")
	}
	return max(500*time.Microsecond, 3*delay), nil
}

// measurePodChurn measures the agent's CPU time for starting and deleting churnPodCount pods.
func (l *Lab) churn(ctx context.Context, c *contender, v values) error {
	before, err := l.agent(c)
	if err != nil {
		return err
	}
	for i := range churned {
		if err := l.create(ctx, fmt.Sprintf("%s-%s%d", target, c.key, i), target, c.node); err != nil {
			return err
		}
	}
	running := func(all []corev1.Pod) bool {
		for _, p := range all {
			if p.Status.Phase != corev1.PodRunning {
				return false
			}
		}
		return len(all) == churned
	}
	err = errors.Join(l.until(ctx, metav1.ListOptions{LabelSelector: "role=" + target}, running), l.remove(ctx, c), l.calm(c))
	if err != nil {
		return err
	}
	after, err := l.agent(c)
	v[rowChurn] = (after - before).Seconds()
	return err
}
