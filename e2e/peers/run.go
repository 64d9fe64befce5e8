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
	policyChangeDuration = 6 * time.Second
	maxPolicyChanges     = 50
	podStartCount        = 4
	churnPodCount        = 20
	changeTimeout        = time.Minute // how long a change may take to have any effect
	// placeholder latency for an established connection that a policy never terminates
	neverTerminated = 10 * time.Second
)

// Run measures all contenders, and repeats that the given number of runs, starting each run with a different contender.
// It stops early if the next run would end after limit.
func (l *Lab) Run(ctx context.Context, runs int, limit time.Duration) (*Table, error) {
	t := newTable(l.contenders, runs)
	defer func() { _ = l.signalAgents(unix.SIGCONT, l.contenders...) }()
	start := time.Now()
	for run := range runs {
		if done := time.Since(start); run > 0 && done+done/time.Duration(run) > limit {
			break
		}
		first := run % len(l.contenders)
		order := slices.DeleteFunc(slices.Concat(l.contenders[first:], l.contenders[:first]), func(c *contender) bool { return c.skipReason != nil })
		l.builder.Logf("run %d of %d: all at rest, then their traffic by turns", run+1, runs)
		all, err := l.measureSteadyState(ctx, order)
		if err != nil {
			return nil, err
		}
		for _, m := range all {
			l.builder.Logf("run %d of %d: policies and pods change under %s", run+1, runs, m.name)
			err := errors.Join(m.err, l.measureAlone(ctx, m.contender, m.values))
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			if err != nil {
				l.builder.Logf("%s: %v", m.name, err)
				t.addFailureNote(run, m.contender, err)
			}
			t.add(run, m.contender, m.values)
		}
	}
	return t, nil
}

// signalAgents sends a signal, SIGSTOP or SIGCONT, to the contenders' agents.
func (l *Lab) signalAgents(s unix.Signal, to ...*contender) (err error) {
	for _, c := range to {
		if c.program != "" && c.skipReason == nil {
			err = errors.Join(err, l.Signal(c.node, c.program, s))
		}
	}
	return err
}

// measureAlone measures how a contender reacts to policy and pod changes. The other agents must be suspended, because
// they would react too. If a step fails, the results of the other steps are kept.
func (l *Lab) measureAlone(ctx context.Context, c *contender, v rowValues) error {
	if c.program == "" {
		return l.measurePodStarts(ctx, c, v)
	}
	if err := l.signalAgents(unix.SIGCONT, c); err != nil {
		return err
	}
	defer func() { _ = l.signalAgents(unix.SIGSTOP, c) }()
	failed := []error{l.awaitAgentResponsive(ctx, c), l.awaitAgentIdle(c)}
	for _, step := range []func(context.Context, *contender, rowValues) error{l.measurePolicyChanges, l.measurePodStarts, l.measurePodChurn} {
		failed = append(failed, step(ctx, c, v), l.flushConntrack(c), l.awaitAgentIdle(c))
	}
	return errors.Join(failed...)
}

// flushConntrack deletes the benchmark's conntrack entries on a contender's node. All nodes share one kernel hash
// table, so stale entries would slow down the next measurement.
func (l *Lab) flushConntrack(c *contender) error {
	for _, role := range []string{roleClient, rolePlainClient} {
		// conntrack prints each deleted entry, and exits with 1 if there was none.
		script := fmt.Sprintf("conntrack -D -s %s >/dev/null || test $? = 1", l.podEndpoint(role, c).Address)
		if _, err := l.ExecOutput(c.node, "sh", "-c", script); err != nil {
			return err
		}
	}
	return nil
}

// awaitAgentIdle waits until a contender's agent uses almost no CPU time.
func (l *Lab) awaitAgentIdle(c *contender) error {
	const sampleInterval, idleThreshold = 300 * time.Millisecond, 10 * time.Millisecond
	for start := time.Now(); time.Since(start) < changeTimeout; {
		before, err := l.agentCPUTime(c)
		if err != nil {
			return err
		}
		time.Sleep(sampleInterval)
		after, err := l.agentCPUTime(c)
		if err != nil {
			return err
		}
		if after-before < idleThreshold {
			return nil
		}
	}
	return fmt.Errorf("%s does not come to rest", c.program)
}

// awaitAgentResponsive waits until a resumed agent enforces the creation and deletion of a policy.
func (l *Lab) awaitAgentResponsive(ctx context.Context, c *contender) error {
	if c.program == "" {
		return nil
	}
	k, err := startProber(l.podEndpoint(rolePlainClient, c), l.podEndpoint(rolePlainServer, c), probePort, manySrcPorts, 5*time.Millisecond)
	if err != nil {
		return err
	}
	defer k.stop()
	at, err := l.createDenyPolicy(ctx)
	if err != nil {
		return err
	}
	_, closed := k.awaitDenied(at, 50*time.Millisecond, changeTimeout)
	if at, err = l.deleteDenyPolicy(ctx); err != nil {
		return err
	}
	if _, opened := k.awaitAllowed(at, changeTimeout); !closed || !opened {
		return fmt.Errorf("a policy is not followed after %s", changeTimeout)
	}
	return nil
}

func toMicroseconds(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) }
func toMilliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

const denyPolicyName = "deny"

// createDenyPolicy isolates the plain server pods, which no other policy selects. It returns the time of the API
// server's response.
func (l *Lab) createDenyPolicy(ctx context.Context) (time.Time, error) {
	_, err := l.client.NetworkingV1().NetworkPolicies(benchNamespace).Create(ctx, newPolicy(denyPolicyName, rolePlainServer, networkingv1.NetworkPolicySpec{}), metav1.CreateOptions{})
	return time.Now(), err
}

func (l *Lab) deleteDenyPolicy(ctx context.Context) (time.Time, error) {
	err := l.client.NetworkingV1().NetworkPolicies(benchNamespace).Delete(ctx, denyPolicyName, metav1.DeleteOptions{})
	return time.Now(), err
}

// measurePolicyChanges measures how quickly a policy takes effect on new connections and on an established one. It
// spaces out the probes, so that an agent that evaluates new connections one at a time can keep up.
func (l *Lab) measurePolicyChanges(ctx context.Context, c *contender, v rowValues) error {
	pace, err := l.probeInterval(c)
	if err != nil {
		return err
	}
	fresh, err := startProber(l.podEndpoint(rolePlainClient, c), l.podEndpoint(rolePlainServer, c), probePort, manySrcPorts, pace)
	if err != nil {
		return err
	}
	defer fresh.stop()
	held, err := startProber(l.podEndpoint(rolePlainClient, c), l.podEndpoint(rolePlainServer, c), secondProbePort, singleSrcPort, pace)
	if err != nil {
		return err
	}
	defer held.stop()
	maxTransit := max(10*time.Millisecond, 10*pace)
	var denied, cut, opened []time.Duration
	for start := time.Now(); time.Since(start) < policyChangeDuration && len(opened) < maxPolicyChanges; {
		at, err := l.createDenyPolicy(ctx)
		if err != nil {
			return err
		}
		elapsed, ok := fresh.awaitDenied(at, maxTransit, changeTimeout)
		if !ok {
			return errors.Join(fmt.Errorf("new connections pass a policy for %s", changeTimeout), discardTime(l.deleteDenyPolicy(ctx)))
		}
		denied = append(denied, elapsed)
		if elapsed, ok = held.awaitDenied(at, maxTransit, time.Since(at)+maxTransit); !ok {
			elapsed = neverTerminated
		}
		cut = append(cut, elapsed)
		if at, err = l.deleteDenyPolicy(ctx); err != nil {
			return err
		}
		if elapsed, ok = fresh.awaitAllowed(at, changeTimeout); !ok {
			return fmt.Errorf("a deleted policy denies for %s", changeTimeout)
		}
		opened = append(opened, elapsed)
		held.awaitAllowed(at, changeTimeout)
	}
	v[rowDenyLatency], v[rowAllowLatencyP50] = toMilliseconds(window.PercentilesOf(denied).P50), toMilliseconds(window.PercentilesOf(opened).P50)
	v[rowAllowLatencyP99] = toMilliseconds(window.PercentilesOf(opened).P99)
	if v[rowTerminateLatency] = toMilliseconds(window.PercentilesOf(cut).P50); v[rowTerminateLatency] == toMilliseconds(neverTerminated) {
		v[rowTerminateLatency] = math.Inf(1)
	}
	return nil
}

func discardTime(_ time.Time, err error) error { return err }

// probeInterval returns an interval between probes that the agent can keep up with: three times its latency for a new
// connection to an isolated pod, and at least 500 µs.
func (l *Lab) probeInterval(c *contender) (time.Duration, error) {
	k, err := startProber(l.podEndpoint(roleClient, c), l.podEndpoint(roleServer, c), probePort, manySrcPorts, 50*time.Millisecond)
	if err != nil {
		return 0, err
	}
	time.Sleep(500 * time.Millisecond)
	k.stop()
	delay, ok := k.medianLatency()
	if !ok {
		return 0, errors.New("a client does not reach its server")
	}
	return max(500*time.Microsecond, 3*delay), nil
}

// measurePodChurn measures the agent's CPU time for starting and deleting churnPodCount pods.
func (l *Lab) measurePodChurn(ctx context.Context, c *contender, v rowValues) error {
	before, err := l.agentCPUTime(c)
	if err != nil {
		return err
	}
	for i := range churnPodCount {
		if err := l.createPod(ctx, fmt.Sprintf("%s-%s%d", roleTarget, c.key, i), roleTarget, c.node); err != nil {
			return err
		}
	}
	running := func(all []corev1.Pod) bool {
		for _, p := range all {
			if p.Status.Phase != corev1.PodRunning {
				return false
			}
		}
		return len(all) == churnPodCount
	}
	err = errors.Join(l.awaitPods(ctx, metav1.ListOptions{LabelSelector: "role=" + roleTarget}, running), l.deleteTargetPods(ctx, c), l.awaitAgentIdle(c))
	if err != nil {
		return err
	}
	after, err := l.agentCPUTime(c)
	v[rowChurn] = (after - before).Seconds()
	return err
}
