package main

import (
	"context"
	"fmt"
	"path/filepath"
	"runtime/debug"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"k8s.io/client-go/tools/cache"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/pending"
	"github.com/kithnet/kith/cni/server"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/flow/stream"
	"github.com/kithnet/kith/policy/passage"
)

// restoreAttachments gives the enforcer the attachments that the previous agent saved. It must run before anything that
// can delete one.
func (a *agent) restoreAttachments() {
	var all []compile.Attachment
	for _, at := range a.ipam.List() {
		if at.Complete {
			all = append(all, enforce.Attachment(at))
		}
	}
	a.enforcer.Update(func(c *compile.Compiler) { c.ReplaceAttachments(all) })
}

// awaitInitialSync waits until all watches have synced, and then lets the enforcer write the table.
func (a *agent) awaitInitialSync(ctx context.Context) error {
	if err := a.nodeWatch.WaitSynced(ctx); err != nil {
		return nil
	}
	a.propagateNodes()
	if !cache.WaitForCacheSync(ctx.Done(), a.identityWatch.HasSynced, a.policyWatch.HasSynced, a.clusterPolicyWatch.HasSynced, a.pods.watch.HasSynced) {
		return nil
	}
	if err := a.input.Complete(ctx); err != nil {
		return err
	}
	// The initial lists are garbage after the first write, and the Go runtime would keep their memory for minutes.
	if a.enforcer.Await(ctx, func(*compile.Compiler) {}, func(*compile.Compiler) bool { return true }) == nil {
		debug.FreeOSMemory()
	}
	return nil
}

// followNodes propagates the nodes whenever they or their validated pod CIDRs change. It runs independently of the
// mesh, so that a missing gossip key or a port in use does not keep new nodes out of the guard, which would let traffic
// to their pods leave unencrypted.
func (a *agent) followNodes(ctx context.Context) error {
	if err := a.grantedNodes.Wait(ctx); err != nil {
		return nil
	}
	nodes, claims := a.grantedNodes.Changed(), a.claims.Changed()
	for {
		a.propagateNodes()
		select {
		case <-ctx.Done():
			return nil
		case <-nodes:
		case <-claims:
		}
	}
}

// serveSocket serves the CNI plugin and the kith CLI on the agent's Unix socket.
func (a *agent) serveSocket(ctx context.Context) error {
	deps := cni.Deps{
		Addresses: a.ipam, Records: a.ipam, Links: a.links, Gate: enforce.NewGate(a.input, a.announcer, a.identityWatch, a.policyWatch, a.clusterPolicyWatch), MTU: a.podMTU,
		Connections: a.conntrackLimiter, ReservedPorts: reservedPorts(a.cfg), AdoptMAC: a.pods.repairer.AdoptMAC,
		Ready: func(context.Context) error {
			if reasons := a.notReadyReasons(); len(reasons) > 0 {
				return fmt.Errorf("%w: %s", cni.ErrUnavailable, strings.Join(reasons, "; "))
			}
			return nil
		},
	}
	orphans, err := cni.Reconcile(ctx, deps)
	if err != nil {
		a.log.Error("failed to reconcile attachments with the kernel; stale ones remain until CNI DEL, GC or the next agent start", "error", err)
	}
	for _, released := range orphans.Released {
		a.log.Info("released an attachment whose sandbox ended while the agent was not running", "attachment", released.Key, "pod", released.Pod.Namespace+"/"+released.Pod.Name)
	}
	for _, name := range orphans.Unknown {
		a.log.Warn("veth has no IPAM record; leaving it for the runtime's CNI GC", "interface", name)
	}
	if err := a.links.IgnoreARP(ctx); err != nil {
		a.log.Error("failed to set arp_ignore; pods attached by an older agent can fill the node's neighbor table", "error", err)
	}
	started := make(chan struct{})
	s := server.New(server.Options{
		Deps: deps, Pending: pending.Folder(filepath.Join(a.cfg.RunDir, "pending-del")), Log: a.log, Started: started,
		Ended: func() { a.hostRepairer.Ended(); a.pods.changed.Notify() }, Done: a.metrics.Operated, Stepped: a.metrics.Stepped, Adding: a.pods.trackAdd,
	})
	s.Handle("GET "+agentapi.StatusPath, a.statusHandler())
	s.Handle("GET "+agentapi.PassagePath, passage.Handler(a.flowTracer()))
	s.Handle("POST "+agentapi.ProbePath, a.flowInspector().ProbeHandler(a.log))
	s.Handle("GET "+agentapi.InventoryPath, a.inventoryHandler())
	s.Handle("POST "+agentapi.RotatePath, a.rotateHandler())
	s.Handle("GET "+stream.Path, stream.Handler(a.flows.Read))
	listener, err := server.Listen(a.cfg.Socket())
	if err != nil {
		return err
	}
	hostSides, err := a.links.Watch()
	if err != nil {
		return err
	}
	defer func() { _ = hostSides.Close() }()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.Serve(ctx, listener) })
	g.Go(func() error { return hostSides.Run(ctx) })
	g.Go(func() error { return a.hostRepairer.Run(ctx, hostSides, s.TryHold) })
	g.Go(func() error { return a.repairPodSides(ctx, s.TryHold) })
	g.Go(func() error { return a.flushJournal(ctx) })
	g.Go(func() error { a.awaitStartup(ctx); close(started); return nil })
	return g.Wait()
}

// podMTU returns the MTU for pod interfaces. It returns zero before the mesh is up, when no pod can be attached.
func (a *agent) podMTU() int {
	if m := a.joined.Get(); m != nil {
		return m.engine.State().Mesh.Lanes[0].MTU
	}
	return 0
}

// writeCNIConfig waits until the node is ready, then writes the CNI configuration, which makes the Node Ready, and
// keeps it in place.
func (a *agent) writeCNIConfig(ctx context.Context) error {
	changed := a.readyChanged.Subscribe()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
		if len(a.notReadyReasons()) > 0 {
			continue
		}
		a.log.Info("node is ready: policies are enforced and pods can start", "after", time.Since(a.started).Round(time.Millisecond))
		return a.conflist.Run(ctx)
	}
}
