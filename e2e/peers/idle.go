package peers

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/window"
)

// idleSettleTime lets the agents finish the work that follows their start, such as key negotiations and MTU searches.
const idleSettleTime = 45 * time.Second

// RunIdle measures the agents of the checkout and of c.Release while nothing happens, and writes a Markdown table to w.
//
// The cluster has three nodes, each with a pod that a policy isolates. It runs the release first and then the checkout,
// because in a mixed mesh each agent would pay for the messages of the other version.
func (c CrossNode) RunIdle(ctx context.Context, b *artifacts.Builder, w io.Writer) (err error) {
	if c.Release == "" {
		return errors.New("name a release to compare with")
	}
	l := &crossNodeLab{Lab: &Lab{builder: b, endpoints: map[string]*window.Endpoint{}}}
	if l.sides, err = l.newSides(c.Release); err != nil {
		return err
	}
	l.sides = slices.DeleteFunc(l.sides, func(s *side) bool { return !s.runsKith })
	checkout, release := l.sides[0], l.sides[1]
	defer func() { err = errors.Join(err, l.Down()) }()
	if err := l.buildImages(ctx); err != nil {
		return err
	}
	if err := l.startNodes(ctx, 3); err != nil {
		return err
	}
	start, initialLoadAvg := time.Now(), loadAverage()
	old, err := l.measureIdle(ctx, release, c.Duration)
	if err != nil {
		return fmt.Errorf("%s: %w", release.name, err)
	}
	_, err = l.Kubectl(ctx, "-n", "kith-system", "delete", "--cascade=foreground", "daemonset", "kith-"+release.key, "kith-wireguard-"+release.key)
	if err != nil {
		return err
	}
	current, err := l.measureIdle(ctx, checkout, c.Duration)
	if err != nil {
		return fmt.Errorf("%s: %w", checkout.name, err)
	}
	row := func(name string, current, old float64) string {
		agentSeconds := float64(len(l.Members)) * c.Duration.Seconds()
		return fmt.Sprintf("| %s | %.3g | %.3g | %.2f |\n", name, current/agentSeconds, old/agentSeconds, current/old)
	}
	_, err = fmt.Fprintf(w, "%s\n\n| Mean of the idle agents | %s | %s | Ratio |\n| --- | ---: | ---: | ---: |\n%s%s",
		describeHost(start, initialLoadAvg), checkout.name, release.name,
		row("% of a core", 100*current.cpu.Seconds(), 100*old.cpu.Seconds()),
		row("Thread wake-ups per second", float64(current.wakeUps), float64(old.wakeUps)))
	return err
}

// measureIdle installs a side on all nodes, and returns what its agents use together within duration.
func (l *crossNodeLab) measureIdle(ctx context.Context, s *side, duration time.Duration) (processUsage, error) {
	s.nodes = l.Members
	err := l.installSide(ctx, s)
	if err == nil && len(l.endpoints) == 0 {
		err = l.createIdlePods(ctx)
	}
	if err != nil {
		return processUsage{}, err
	}
	for _, n := range s.nodes {
		pids, err := l.Processes(n.Name, "kith-agent")
		if len(pids) != 1 {
			return processUsage{}, errors.Join(fmt.Errorf("found %d agents on %s, want one", len(pids), n.Name), err)
		}
		s.pids = append(s.pids, pids...)
	}
	l.builder.Logf("measuring %s for %s, after a pause of %s", s.name, duration, idleSettleTime)
	before, errBefore := usageAfter(ctx, idleSettleTime, s.pids)
	after, errAfter := usageAfter(ctx, duration, s.pids)
	return processUsage{cpu: after.cpu - before.cpu, wakeUps: after.wakeUps - before.wakeUps}, errors.Join(errBefore, errAfter)
}

func (l *crossNodeLab) createIdlePods(ctx context.Context) error {
	if err := l.submitPolicies(ctx, ingressPolicy("server", roleServer, roleClient)); err != nil {
		return err
	}
	var groups []podGroup
	for _, n := range l.Members {
		groups = append(groups, podGroup{n.Name, n.Name, []string{roleServer}})
	}
	return l.createEndpoints(ctx, groups)
}

// usageAfter waits for delay, and returns what the processes have used since their start.
func usageAfter(ctx context.Context, delay time.Duration, pids []int) (sum processUsage, err error) {
	select {
	case <-ctx.Done():
		return sum, ctx.Err()
	case <-time.After(delay):
	}
	for _, pid := range pids {
		usage, err := readProcessUsage(pid)
		if err != nil {
			return sum, err
		}
		sum.cpu += usage.cpu
		sum.wakeUps += usage.wakeUps
	}
	return sum, nil
}

type processUsage struct {
	cpu     time.Duration
	wakeUps int // the voluntary context switches of the current threads
}

func readProcessUsage(pid int) (processUsage, error) {
	cpu, alive := readCPUClocks([]int{pid})[pid]
	if !alive {
		return processUsage{}, fmt.Errorf("process %d has exited", pid)
	}
	usage := processUsage{cpu: cpu}
	threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
	for _, file := range threads {
		text, readErr := os.ReadFile(file)
		_, rest, _ := strings.Cut(string(text), "\nvoluntary_ctxt_switches:")
		var switches int
		_, scanErr := fmt.Sscan(rest, &switches)
		usage.wakeUps += switches
		err = errors.Join(err, readErr, scanErr)
	}
	return usage, err
}
