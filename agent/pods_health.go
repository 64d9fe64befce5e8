package agent

import (
	"context"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/agent/installrecord"
	"github.com/kithnet/kith/agent/staterecovery"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/enforce"
)

// flushJournal retries a failed write of the IPAM journal. It polls, because the kernel has no event for free disk
// space.
func (pc *podComponent) flushJournal(ctx context.Context) error {
	return pc.runOnPodChange(ctx, nil, func() time.Time {
		if pc.ipam.Flush() != nil {
			return time.Now().Add(podPassRetryDelay)
		}
		return time.Time{}
	})
}

func (pc *podComponent) setPodMAC(attachment cni.Attachment) error {
	if err := pc.ipam.SetPodMAC(attachment.Key, attachment.PodMAC); err != nil {
		return err
	}
	pc.enforcer.Update(func(c *compile.Compiler) { c.PutAttachment(enforce.ConvertAttachment(attachment)) })
	pc.changed.Notify()
	return nil
}

// repairPodSides repairs the pod-side ends of the veths when they change. tryLock locks an attachment against CNI
// operations during its repair.
func (pc *podComponent) repairPodSides(ctx context.Context, tryLock func(cni.Key) (release func(), free bool)) error {
	watch, err := pc.links.WatchPods()
	if err != nil {
		pc.log.Error("a pod whose MAC address changes will lose its network; give the agent the capability NET_BROADCAST", "error", err)
		return nil
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return watch.Run(ctx) })
	g.Go(func() error { return pc.podRepairer.Run(ctx, watch, tryLock) })
	return g.Wait()
}

// trackAdd records the start of a CNI ADD, and returns the function that records its result.
func (pc *podComponent) trackAdd(pod cni.Pod) func(error) {
	pc.startTrackerMu.Lock()
	defer pc.startTrackerMu.Unlock()
	pc.startTracker.Start(pod, time.Now())
	return func(err error) {
		pc.startTrackerMu.Lock()
		defer pc.startTrackerMu.Unlock()
		pc.startTracker.Finish(pod, err, time.Now())
	}
}

// podProblems returns the problems that keep pods from starting or leave them without a network, and the
// state files that were damaged.
func (pc *podComponent) podProblems() []agentapi.Problem {
	all := staterecovery.Problems(time.Now(), pc.cfg.StateDir, filepath.Join(pc.cfg.StateDir, "ipam"), installrecord.Dir)
	all = append(all, pc.podRepairer.Problems()...)
	if err := pc.ipam.WriteError(); err != nil {
		all = append(all, problems.WithDefaults(agentapi.Problem{
			Code:   agentapi.CodeStateNotWritable,
			Detail: err.Error(),
			Remedy: "Free space on the disk of " + pc.cfg.StateDir + ", or make it writable.",
		}))
	}
	listed := pc.podWatch.List()
	pc.startTrackerMu.Lock()
	defer pc.startTrackerMu.Unlock()
	return append(all, pc.startTracker.Problems(listed, time.Now())...)
}
