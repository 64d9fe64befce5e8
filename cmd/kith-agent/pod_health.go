package main

import (
	"context"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/ipam"
	"github.com/kithnet/kith/cni/pending"
	"github.com/kithnet/kith/cni/repair"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/enforce"
)

// openAttachments opens the IPAM journal, and creates the repairers of its attachments.
func (a *agent) openAttachments() (err error) {
	if a.ipam, err = ipam.Open(filepath.Join(a.cfg.StateDir, "ipam")); err != nil {
		return err
	}
	if err := a.ipam.UseTombstones(pending.Folder(filepath.Join(a.cfg.RunDir, "unsaved-del"))); err != nil {
		a.log.Warn("failed to read the DELs that the last agent could not save; their IPs stay in use until their sandboxes end", "error", err)
	}
	a.hostRepairer = repair.New(a.log, a.links, a.ipam)
	a.pods.repairer = &repair.PodRepairer{Log: a.log, Links: a.links, Records: a.ipam, SetMAC: a.setPodMAC}
	return nil
}

// startupTimeout is how long after the agent's start a CNI ADD waits for the agent to become ready, instead of failing
// with the reason.
const startupTimeout = 20 * time.Second

// awaitStartup returns once the agent is ready, or startupTimeout after it started.
func (a *agent) awaitStartup(ctx context.Context) {
	ctx, cancel := context.WithDeadline(ctx, a.started.Add(startupTimeout))
	defer cancel()
	changed := a.readyChanged.Subscribe()
	defer a.readyChanged.Unsubscribe(changed)
	for ctx.Err() == nil && len(a.notReadyReasons()) > 0 {
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
}

// flushJournal retries a failed write of the IPAM journal. It polls, because the kernel has no event for free disk
// space.
func (a *agent) flushJournal(ctx context.Context) error {
	return a.onPodChange(ctx, nil, func() time.Time {
		if a.ipam.Flush() != nil {
			return time.Now().Add(podPassRetryDelay)
		}
		return time.Time{}
	})
}

func (a *agent) setPodMAC(at cni.Attachment) error {
	if err := a.ipam.SetPodMAC(at.Key, at.PodMAC); err != nil {
		return err
	}
	a.enforcer.Update(func(c *compile.Compiler) { c.PutAttachment(enforce.Attachment(at)) })
	a.pods.changed.Notify()
	return nil
}

// repairPodSides repairs the pod-side ends of the veths when they change. hold blocks CNI operations on an attachment
// meanwhile.
func (a *agent) repairPodSides(ctx context.Context, hold func(cni.Key) (release func(), free bool)) error {
	watch, err := a.links.WatchPods()
	if err != nil {
		a.log.Error("a pod whose MAC address changes will lose its network; give the agent the capability NET_BROADCAST", "error", err)
		return nil
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return watch.Run(ctx) })
	g.Go(func() error { return a.pods.repairer.Run(ctx, watch, hold) })
	return g.Wait()
}

// trackAdd records the start of a CNI ADD, and returns the function that records its result.
func (p *localPods) trackAdd(pod cni.Pod) func(error) {
	p.startsMu.Lock()
	defer p.startsMu.Unlock()
	p.starts.Start(pod, time.Now())
	return func(err error) {
		p.startsMu.Lock()
		defer p.startsMu.Unlock()
		p.starts.Finish(pod, err, time.Now())
	}
}

// podDiagnostics returns the problems that keep pods from starting or leave them without a network.
func (a *agent) podDiagnostics() []agentapi.Problem {
	all := a.pods.repairer.Diagnostics()
	if err := a.ipam.WriteError(); err != nil {
		all = append(all, agentapi.Problem{
			Code: agentapi.CodeStateNotWritable, Severity: agentapi.SeverityError, Detail: err.Error(),
			Effect: "New pods cannot start on this node. Running pods keep their network, and can be deleted.",
			Remedy: "Free space on the disk of " + a.cfg.StateDir + ", or make it writable.",
		})
	}
	listed := a.pods.watch.List()
	a.pods.startsMu.Lock()
	defer a.pods.startsMu.Unlock()
	return append(all, a.pods.starts.Problems(listed, time.Now())...)
}
