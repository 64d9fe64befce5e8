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
	idleTime   = 10 * time.Second // a multiple of the intervals of the agent's periodic tasks
	settleTime = time.Second      // lets the agent finish deferred work

	remotePodsPerRound  = 30
	localPodsPerRound   = 20
	nodeUpdatesPerRound = 100
	// nodeUpdateInterval spaces out Node updates, so that the agent does not batch them.
	nodeUpdateInterval = 10 * time.Millisecond
	// confirmTimePerNode is the agent's delay between two policy lists, per node in the cluster.
	confirmTimePerNode = 2 * time.Millisecond

	revisionPatch = `{"metadata": {"labels": {"example.com/revision": "%d"}}}`
)

// agentCost is what one agent consumed under a load, including its periodic work.
type cost struct {
	seconds float64 // wall-clock time
	cpu     float64 // CPU time in seconds
	kB      float64
}

// measureCosts runs load and returns the resources that each agent consumed meanwhile.
func (b *bench) costs(ctx context.Context, load func() error) ([]cost, error) {
	before := make([]usage, len(b.agents))
	for i, a := range b.agents {
		var err error
		if before[i], err = a.usage(); err != nil {
			return nil, err
		}
	}
	began := time.Now()
	if err := errors.Join(load(), sleep(ctx, settleTime)); err != nil {
		return nil, err
	}
	elapsed := time.Since(began).Seconds()
	var all []cost
	for i, a := range b.agents {
		after, err := a.usage()
		if err != nil {
			return nil, err
		}
		if after.bytes < before[i].bytes {
			return nil, fmt.Errorf("%s reconnected to the API server", nodeName(i))
		}
		all = append(all, cost{elapsed, (after.cpu - before[i].cpu).Seconds(), float64(after.bytes-before[i].bytes) / 1000})
	}
	return all, nil
}

// measurePerEvent calls event count times, and records each agent's CPU milliseconds and API kilobytes per event.
func (b *bench) perEvent(ctx context.Context, cpu, bytes row, count int, event func() error) error {
	all, err := b.costs(ctx, func() error { return b.repeat(count, event) })
	for _, c := range all {
		b.results.add(cpu, 1000*c.cpu/float64(count))
		b.results.add(bytes, c.kB/float64(count))
	}
	return err
}

func (b *bench) repeat(count int, event func() error) error {
	for range count {
		b.sequence++
		if err := event(); err != nil {
			return err
		}
	}
	return nil
}

func (b *bench) idle(ctx context.Context) error {
	all, err := b.costs(ctx, func() error { return sleep(ctx, idleTime-settleTime) })
	for _, c := range all {
		b.results.add(rowIdleCPU, 100*c.cpu/c.seconds)
	}
	return err
}

// simulatedNode returns the index of a node without an agent. Successive events get different nodes.
func (b *bench) simulatedNode() int { return b.Agents + b.sequence%(b.Nodes-b.Agents) }

func (b *bench) remotePod(ctx context.Context) error {
	p, err := b.startPod(ctx, b.workload(b.sequence*13), b.simulatedNode())
	if err != nil {
		return err
	}
	return b.stopPod(ctx, p)
}

func (b *bench) remotePods(ctx context.Context) error {
	return b.perEvent(ctx, rowPodCPU, rowPodBytes, remotePodsPerRound, func() error { return b.remotePod(ctx) })
}

func (b *bench) localPods(ctx context.Context) error {
	all, err := b.costs(ctx, func() error {
		var pods []*runningPod
		err := b.repeat(localPodsPerRound, func() error {
			p, err := b.startPod(ctx, b.workload(b.sequence*13), 0)
			pods = append(pods, p)
			return err
		})
		for i := 0; err == nil && i < len(pods); i++ {
			err = b.stopPod(ctx, pods[i])
		}
		return err
	})
	if err == nil {
		b.results.add(rowLocalCPU, all[0].cpu)
	}
	return err
}

func (b *bench) patchNode(ctx context.Context, patch string, subresource ...string) error {
	name := nodeName(b.simulatedNode())
	if _, err := b.client.CoreV1().Nodes().Patch(ctx, name, types.StrategicMergePatchType, []byte(patch), metav1.PatchOptions{}, subresource...); err != nil {
		return fmt.Errorf("patch node %s: %w", name, err)
	}
	return sleep(ctx, nodeUpdateInterval)
}

func (b *bench) nodeHeartbeats(ctx context.Context) error {
	return b.perEvent(ctx, rowHeartbeatCPU, rowHeartbeatBytes, nodeUpdatesPerRound, func() error {
		at := b.began.Add(time.Duration(b.sequence) * time.Hour).UTC().Format(time.RFC3339)
		return b.patchNode(ctx, fmt.Sprintf(`{"status": {"conditions": [{"type": "Ready", "lastHeartbeatTime": %q}]}}`, at), "status")
	})
}

func (b *bench) nodeLabels(ctx context.Context) error {
	cache := filepath.Join(b.agents[0].dir, "state", "mesh")
	last, err := os.Stat(cache)
	if err != nil {
		return err
	}
	writes := 0
	err = b.perEvent(ctx, rowLabelCPU, rowLabelBytes, nodeUpdatesPerRound, func() error {
		if err := b.patchNode(ctx, fmt.Sprintf(revisionPatch, b.sequence)); err != nil {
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

// measureNamespaceLabel relabels a namespace that has pods. Every agent then lists the policies to confirm that its
// watch is up to date.
func (b *bench) namespaceLabel(ctx context.Context) error {
	b.sequence++
	patch := fmt.Appendf(nil, revisionPatch, b.sequence)
	before, errBefore := b.apiServer.cpu()
	all, err := b.costs(ctx, func() error {
		_, err := b.client.CoreV1().Namespaces().Patch(ctx, namespaceName(0), types.MergePatchType, patch, metav1.PatchOptions{})
		return errors.Join(err, sleep(ctx, time.Duration(b.Nodes)*confirmTimePerNode))
	})
	after, errAfter := b.apiServer.cpu()
	if err := errors.Join(errBefore, err, errAfter); err != nil {
		return err
	}
	for _, c := range all {
		b.results.add(rowNamespaceBytes, c.kB)
	}
	b.results.add(rowNamespaceServerCPU, 1000*(after-before).Seconds()/float64(b.Agents))
	return nil
}

func (b *bench) steadyMemory(ctx context.Context) error {
	for _, a := range b.agents {
		rss, err := a.memory("VmRSS")
		if err != nil {
			return err
		}
		b.results.add(rowRSS, rss)
	}
	return sleep(ctx, settleTime)
}

func (b *bench) startWithWatchList(ctx context.Context) error {
	return b.restart(ctx, "WatchList", "KUBE_FEATURE_WatchListClient=true")
}

func (b *bench) startWithList(ctx context.Context) error {
	return b.restart(ctx, "no WatchList", "KUBE_FEATURE_WatchListClient=false")
}

// measureRestart restarts the first agent and records its startup cost. The node's pods, peers and rules stay in place.
func (b *bench) restart(ctx context.Context, mode, env string) error {
	a := b.agents[0]
	if err := a.stop(); err != nil {
		return fmt.Errorf("stop the agent: %w", err)
	}
	serverBefore, err := b.apiServer.cpu()
	began := time.Now()
	if err := errors.Join(err, a.run(ctx, env)); err != nil {
		return err
	}
	elapsed := time.Since(began)
	serverAfter, err := b.apiServer.cpu()
	if err := errors.Join(err, sleep(ctx, settleTime)); err != nil {
		return err
	}
	u, errUsage := a.usage()
	peak, errPeak := a.memory("VmHWM")
	if err := errors.Join(errUsage, errPeak, a.verify(ctx)); err != nil {
		return err
	}
	b.results.add(rowStartTime.with(mode), elapsed.Seconds())
	b.results.add(rowStartCPU.with(mode), u.cpu.Seconds())
	b.results.add(rowStartServerCPU.with(mode), (serverAfter - serverBefore).Seconds())
	b.results.add(rowStartRSS.with(mode), peak)
	b.results.add(rowStartBytes.with(mode), float64(u.bytes)/1e6)
	return nil
}
