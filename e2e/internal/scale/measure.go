package scale

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

const (
	// a multiple of the intervals of the agent's periodic tasks, so that every measurement includes as many runs
	idleTime   = 10 * time.Second
	settleTime = time.Second // wait after a load, so that the agent's deferred work is measured too

	remotePodsPerRound  = 30
	localPodsPerRound   = 20
	nodeUpdatesPerRound = 100
	// nodeUpdateInterval spaces out Node updates, so that the agent does not batch them.
	nodeUpdateInterval = 10 * time.Millisecond
	// policyListDelayPerNode, times the number of nodes, is the agent's longest delay between two requests that list
	// the policies.
	policyListDelayPerNode = 2 * time.Millisecond

	revisionPatch = `{"metadata": {"labels": {"example.com/revision": "%d"}}}`
)

// agentCost is the resources that one agent consumed under a load, including the agent's periodic background work.
type agentCost struct {
	elapsedSeconds float64 // wall-clock time
	cpuSeconds     float64 // CPU time in seconds
	apiKB          float64
}

// measureCosts runs load and returns the resources that each agent consumed meanwhile.
func (b *bench) measureCosts(ctx context.Context, load func() error) ([]agentCost, error) {
	before := make([]resourceUsage, len(b.agents))
	for i, a := range b.agents {
		var err error
		if before[i], err = a.readUsage(); err != nil {
			return nil, err
		}
	}
	start := time.Now()
	if err := errors.Join(load(), sleep(ctx, settleTime)); err != nil {
		return nil, err
	}
	elapsed := time.Since(start).Seconds()
	var all []agentCost
	for i, a := range b.agents {
		after, err := a.readUsage()
		if err != nil {
			return nil, err
		}
		if after.apiBytes < before[i].apiBytes {
			return nil, fmt.Errorf("%s reconnected to the API server", nodeName(i))
		}
		all = append(all, agentCost{elapsed, (after.cpu - before[i].cpu).Seconds(), float64(after.apiBytes-before[i].apiBytes) / 1000})
	}
	return all, nil
}

// measurePerEvent calls event count times, and records each agent's CPU milliseconds and API kilobytes per event.
func (b *bench) measurePerEvent(ctx context.Context, cpu, bytes rowTitle, count int, event func() error) error {
	all, err := b.measureCosts(ctx, func() error { return b.repeatEvent(count, event) })
	for _, c := range all {
		b.results.add(cpu, 1000*c.cpuSeconds/float64(count))
		b.results.add(bytes, c.apiKB/float64(count))
	}
	return err
}

func (b *bench) repeatEvent(count int, event func() error) error {
	for range count {
		b.eventSeq++
		if err := event(); err != nil {
			return err
		}
	}
	return nil
}

func (b *bench) measureIdle(ctx context.Context) error {
	all, err := b.measureCosts(ctx, func() error { return sleep(ctx, idleTime-settleTime) })
	for _, c := range all {
		b.results.add(rowIdleCPU, 100*c.cpuSeconds/c.elapsedSeconds)
	}
	return err
}

// simulatedNode returns the index of a node that has no real agent. The index changes with each eventSeq.
func (b *bench) simulatedNode() int { return b.Agents + b.eventSeq%(b.Nodes-b.Agents) }

func (b *bench) startAndStopRemotePod(ctx context.Context) error {
	p, err := b.startPod(ctx, b.workload(b.eventSeq*13), b.simulatedNode())
	if err != nil {
		return err
	}
	return b.stopPod(ctx, p)
}

func (b *bench) measureRemotePods(ctx context.Context) error {
	return b.measurePerEvent(ctx, rowPodCPU, rowPodBytes, remotePodsPerRound, func() error { return b.startAndStopRemotePod(ctx) })
}

// measureLocalPods starts and stops pods on the first node. That node's policies allow them as peers, which is the slow
// case, because their labels must then wait for earlier policies.
func (b *bench) measureLocalPods(ctx context.Context) error {
	var pods []*runningPod
	all, err := b.measureCosts(ctx, func() error {
		err := b.repeatEvent(localPodsPerRound, func() error {
			p, err := b.startPod(ctx, b.peerOfPolicy(len(pods)), 0)
			pods = append(pods, p)
			return err
		})
		for i := 0; err == nil && i < len(pods); i++ {
			err = b.stopPod(ctx, pods[i])
		}
		return err
	})
	if err != nil {
		return err
	}
	var adds []float64
	for _, p := range pods {
		adds = append(adds, p.addTime.Seconds()*1000)
	}
	b.results.add(rowAdd.withVariant("p50"), quantile(adds, 0.5))
	b.results.add(rowAdd.withVariant("maximum"), quantile(adds, 1))
	b.results.add(rowLocalCPU, all[0].cpuSeconds)
	return nil
}

func (b *bench) patchNode(ctx context.Context, patch string, subresource ...string) error {
	name := nodeName(b.simulatedNode())
	if _, err := b.client.CoreV1().Nodes().Patch(ctx, name, types.StrategicMergePatchType, []byte(patch), metav1.PatchOptions{}, subresource...); err != nil {
		return fmt.Errorf("patch node %s: %w", name, err)
	}
	return sleep(ctx, nodeUpdateInterval)
}

func (b *bench) measureNodeHeartbeats(ctx context.Context) error {
	return b.measurePerEvent(ctx, rowHeartbeatCPU, rowHeartbeatBytes, nodeUpdatesPerRound, func() error {
		at := b.startTime.Add(time.Duration(b.eventSeq) * time.Hour).UTC().Format(time.RFC3339)
		return b.patchNode(ctx, fmt.Sprintf(`{"status": {"conditions": [{"type": "Ready", "lastHeartbeatTime": %q}]}}`, at), "status")
	})
}

func (b *bench) measureNodeLabels(ctx context.Context) error {
	cache := filepath.Join(b.agents[0].dir, "state", "mesh")
	last, err := os.Stat(cache)
	if err != nil {
		return err
	}
	writes := 0
	err = b.measurePerEvent(ctx, rowLabelCPU, rowLabelBytes, nodeUpdatesPerRound, func() error {
		if err := b.patchNode(ctx, fmt.Sprintf(revisionPatch, b.eventSeq)); err != nil {
			return err
		}
		now, err := os.Stat(cache)
		if err == nil && !now.ModTime().Equal(last.ModTime()) {
			last = now
			writes++
		}
		return err
	})
	b.results.add(rowLabelWrites, float64(writes))
	return err
}

// measureNamespaceLabel measures the cost of relabeling a namespace that has pods. No selector uses the label. The phase
// waits long enough to count a rate-limited list of the policies.
func (b *bench) measureNamespaceLabel(ctx context.Context) error {
	b.eventSeq++
	patch := fmt.Appendf(nil, revisionPatch, b.eventSeq)
	before, errBefore := b.apiServer.cpuTime()
	all, err := b.measureCosts(ctx, func() error {
		_, err := b.client.CoreV1().Namespaces().Patch(ctx, namespaceName(0), types.MergePatchType, patch, metav1.PatchOptions{})
		return errors.Join(err, sleep(ctx, time.Duration(b.Nodes)*policyListDelayPerNode))
	})
	after, errAfter := b.apiServer.cpuTime()
	if err := errors.Join(errBefore, err, errAfter); err != nil {
		return err
	}
	for _, c := range all {
		b.results.add(rowNamespaceBytes, c.apiKB)
	}
	b.results.add(rowNamespaceServerCPU, 1000*(after-before).Seconds()/float64(b.Agents))
	return nil
}

func (b *bench) measureSteadyMemory(ctx context.Context) error {
	for _, a := range b.agents {
		rss, err := a.memoryMiB("VmRSS")
		if err != nil {
			return err
		}
		b.results.add(rowRSS, rss)
	}
	return sleep(ctx, settleTime)
}

// measureRestart restarts the first agent and records its startup cost. The node's pods, peers and rules stay in place.
func (b *bench) measureRestart(ctx context.Context) error {
	a := b.agents[0]
	if err := a.stop(); err != nil {
		return fmt.Errorf("stop the agent: %w", err)
	}
	before, err := b.readServerUsage(ctx)
	start := time.Now()
	if err := errors.Join(err, a.run(ctx)); err != nil {
		return err
	}
	elapsed := time.Since(start)
	after, err := b.readServerUsage(ctx)
	if err := errors.Join(err, sleep(ctx, settleTime)); err != nil {
		return err
	}
	u, errUsage := a.readUsage()
	peak, errPeak := a.memoryMiB("VmHWM")
	if err := errors.Join(errUsage, errPeak, a.verifyStatus(ctx)); err != nil {
		return err
	}
	b.results.add(rowStartTime, elapsed.Seconds())
	b.results.add(rowStartCPU, u.cpu.Seconds())
	b.results.add(rowStartServerCPU, (after.apiServerCPU - before.apiServerCPU).Seconds())
	b.results.add(rowStartEtcdCPU, (after.etcdCPU - before.etcdCPU).Seconds())
	b.results.add(rowStartEtcdBytes, (after.etcdBytes-before.etcdBytes)/1e6)
	b.results.add(rowStartRSS, peak)
	b.results.add(rowStartBytes, float64(u.apiBytes)/1e6)
	return nil
}
