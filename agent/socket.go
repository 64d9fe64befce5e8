package agent

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/agent/hostport"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/pending"
	"github.com/kithnet/kith/cni/server"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/flow/stream"
	"github.com/kithnet/kith/policy/why/ruletrace"
)

// cniDeps returns the parts of the agent that CNI operations use.
func (a *agent) cniDeps() cni.Deps {
	return cni.Deps{
		IPAM: a.pods.ipam, Records: a.pods.ipam, Links: a.pods.links,
		Gate: watchedGate{a.policy.newGate(a.mesh.announcer), a.policy.denialWatcher}, MTU: a.mesh.podMTU, Conntrack: a.policy.conntrackLimiter,
		ReservedPorts: ReservedPorts(a.cfg), HostPorts: a.pods.hostPortsOf, AdoptMAC: a.pods.podRepairer.AdoptMAC,
		ClearConnections: a.pods.clearReusedIPs,
		DeleteHostPorts:  func(at cni.Attachment) error { return hostport.Delete(at.Network, at.ContainerID, at.Addresses) },
		// Until the watches have synced, closing the gate blocks nothing.
		EndsConnectionsFirst: func() bool { return a.resetsConnections() && a.policy.enforcer.HasSynced() },
		CheckReady: func(context.Context) error {
			if reasons := a.notReadyReasons(); len(reasons) > 0 {
				return fmt.Errorf("%w: %s", cni.ErrUnavailable, strings.Join(reasons, "; "))
			}
			return nil
		},
	}
}

// serveSocket serves the CNI plugin and the kith CLI on the agent's Unix socket.
func (a *agent) serveSocket(ctx context.Context) error {
	deps := a.cniDeps()
	a.pods.reconcileAttachments(ctx, deps)
	started := make(chan struct{})
	s := server.New(server.Options{
		Deps: deps, Pending: pending.Dir(filepath.Join(a.cfg.RunDir, "pending-del")), Log: a.log, Started: started,
		OnUnlock:    func() { a.pods.hostRepairer.OperationEnded(); a.pods.changed.Notify() },
		OnOperation: a.metrics.ObserveCNIOperation, OnStep: a.metrics.ObserveCNIStep, OnAdd: a.pods.trackAdd, LegacyHostPorts: hostport.LegacyContainers,
	})
	s.Handle("GET "+agentapi.StatusPath, a.statusHandler())
	s.Handle("POST "+agentapi.CheckWatchesPath, a.checkWatchesHandler())
	s.Handle("GET "+agentapi.NodeTracePath, ruletrace.Handler(a.flowTracer()))
	s.Handle("POST "+agentapi.ProbePath, a.flowInspector().ProbeHandler(a.log))
	s.Handle("POST "+agentapi.LookupPath, a.nameResolver().Handler(a.log))
	s.Handle("GET "+agentapi.InventoryPath, a.inventoryHandler())
	s.Handle("GET "+agentapi.ExposurePath, a.nodeFirewall.exposureHandler())
	s.Handle("POST "+agentapi.RotatePath, a.mesh.rotateHandler())
	s.Handle("GET "+stream.Path, stream.Handler(a.policy.flowObserver.Read))
	listener, err := server.Listen(a.cfg.Socket())
	if err != nil {
		return err
	}
	hostSides, err := a.pods.links.Watch()
	if err != nil {
		return err
	}
	defer func() { _ = hostSides.Close() }()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.Serve(ctx, listener) })
	g.Go(func() error { return hostSides.Run(ctx) })
	g.Go(func() error { return a.pods.hostRepairer.Run(ctx, hostSides, s.TryLock) })
	g.Go(func() error { return a.pods.repairPodSides(ctx, s.TryLock) })
	g.Go(func() error { return a.pods.flushJournal(ctx) })
	g.Go(func() error { a.awaitStartup(ctx); close(started); return nil })
	return g.Wait()
}

// startupTimeout is the period after the agent's start during which a CNI ADD waits for readiness. Afterward, an ADD
// fails at once if the agent is not ready.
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
