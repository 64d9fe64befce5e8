package scale

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

// bench holds one simulated cluster and the results measured in it.
type bench struct {
	job
	startTime time.Time
	apiServer process
	etcd      process
	config    *rest.Config
	client    kubernetes.Interface
	agents    []*agent
	results   results
	eventSeq  int // incremented for each generated update, and used in its content so that no update is a no-op

	gatewaysMeasured bool
	nodeWrapper      []string // a command that execs each program on a node; may be empty
}

// phase is a named setup step or measurement. A measurement runs once per round.
type phase struct {
	name    string
	measure func(*bench, context.Context) error
}

func phases() []phase {
	return []phase{
		{"policy-edit", (*bench).measurePolicyEdits}, {"remote-pods", (*bench).measureRemotePods}, {"local-pods", (*bench).measureLocalPods},
		{"remote-peers", (*bench).measureRemotePeers},
		{"node-heartbeat", (*bench).measureNodeHeartbeats}, {"node-label", (*bench).measureNodeLabels}, {"idle", (*bench).measureIdle}, {"memory", (*bench).measureSteadyMemory},
		{"namespace-label", (*bench).measureNamespaceLabel},
		{"watchers", (*bench).measureWatchCost}, {"start", (*bench).measureRestart},
		{"why", (*bench).measureWhy}, {"cluster-policy", (*bench).measureClusterPolicyEdit},
		{"egress-gateways", (*bench).measureEgressGateways},
	}
}

// PhaseNames returns the names that Options.Phases is matched against.
func PhaseNames() (names []string) {
	for _, p := range phases() {
		names = append(names, p.name)
	}
	return append(names, historyPhase)
}

// needsAgents reports whether a selected phase measures real agents.
func (o Options) needsAgents() bool {
	return slices.ContainsFunc(phases(), func(p phase) bool { return regexp.MustCompile(o.Phases).MatchString(p.name) })
}

func (b *bench) run(ctx context.Context) error {
	setup := []phase{{"network", (*bench).startNetwork}, {"control plane", (*bench).startControlPlane}}
	if b.needsAgents() {
		setup = append(setup, phase{"objects", (*bench).populate}, phase{"agents", (*bench).startAgents})
	}
	for _, step := range setup {
		if err := step.measure(b, ctx); err != nil {
			return fmt.Errorf("set up %s: %w", step.name, err)
		}
		b.logStep(step.name)
	}
	for _, p := range phases() {
		if !regexp.MustCompile(b.Phases).MatchString(p.name) {
			continue
		}
		start := time.Now()
		for round := 0; round == 0 || round < b.Rounds && time.Since(start) < b.RepeatFor && time.Now().Before(b.RepeatUntil); round++ {
			if err := b.measureWithProfile(ctx, p); err != nil {
				return fmt.Errorf("measure %s: %w", p.name, err)
			}
		}
		b.logStep(p.name)
	}
	if !regexp.MustCompile(b.Phases).MatchString(historyPhase) {
		return nil
	}
	defer b.logStep(historyPhase)
	return b.measureHistory(ctx) // last, because its namespaces would affect the other phases
}

func (b *bench) logStep(step string) {
	fmt.Fprintf(os.Stderr, "  [%5.1fs] %s\n", time.Since(b.startTime).Seconds(), step)
}

func (b *bench) startAgents(ctx context.Context) error {
	if err := b.mountNetnsDir(); err != nil {
		return err
	}
	for node := range b.Agents {
		a, err := b.newAgent(ctx, node)
		if err != nil {
			return err
		}
		b.agents = append(b.agents, a)
		if err := a.run(ctx); err != nil {
			return err
		}
		for slot := range int(b.Pods) {
			if _, err := b.startPod(ctx, b.workloadAt(node, slot), node); err != nil {
				return err
			}
		}
	}
	limited, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for _, a := range b.agents {
		if err := poll(limited, time.Second, func() error { return a.verifyStatus(ctx) }); err != nil {
			return err
		}
	}
	return sleep(ctx, settleTime)
}

// measureWithProfile runs a phase. If there is an output directory, it also saves a CPU profile of the first ten
// seconds and a heap profile at the end.
func (b *bench) measureWithProfile(ctx context.Context, p phase) error {
	if b.Output == "" {
		return p.measure(b, ctx)
	}
	save := func(suffix, path string) error {
		data, err := b.agents[0].getHealthPath(ctx, "/debug/pprof/"+path)
		return errors.Join(err, os.WriteFile(filepath.Join(b.Logs, p.name+suffix), data, 0o644))
	}
	saved := make(chan error)
	go func() {
		// Some phases restart the agent, which interrupts the profile request. Retry, to profile the new process.
		saved <- poll(ctx, 50*time.Millisecond, func() error { return save(".cpu", "profile?seconds=10") })
	}()
	return errors.Join(p.measure(b, ctx), <-saved, save(".heap", "heap?gc=1"))
}
