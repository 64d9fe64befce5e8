package agent

import (
	"context"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"
	"k8s.io/apimachinery/pkg/types"

	"github.com/kithnet/kith/agent/bootrules"
	"github.com/kithnet/kith/agent/installrecord"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/conntrack/kernel"
)

// wireBootRules connects the rules for the next boot to the firewall and the mesh, which must be wired already.
func (a *agent) wireBootRules() *bootrules.Reconciler {
	firewall := a.nodeFirewall.controller
	reconciler := &bootrules.Reconciler{
		Log: a.log, Enabled: a.cfg.BootProtection, Dir: installrecord.Dir, RunDir: a.cfg.RunDir,
		NodeFirewallScript: firewall.BootScript, TunnelTraffic: a.tunnelTraffic, IsTranslated: isDNATed,
	}
	firewall.CompileBootScript, firewall.WasInUse = reconciler.Enabled, reconciler.NodeFirewallWasInUse
	reconciler.FinishBootLoad()
	return reconciler
}

func isDNATed(client, dialed netip.AddrPort) bool {
	entry, _, err := kernel.Table{}.FindTCP(client, dialed)
	return err == nil && entry.RedirectedFrom.IsValid()
}

// tunnelTraffic returns the traffic that must use the tunnel. It returns false while the agent's table may still lack
// the pod CIDRs, or the mesh its routes to node IPs, as they do after a reboot.
func (a *agent) tunnelTraffic() (bootrules.TunnelTraffic, bool) {
	m := a.mesh.joined.Get()
	if m == nil || !a.policy.enforcer.Status().Enforcing {
		return bootrules.TunnelTraffic{}, false
	}
	if s := m.engine.State(); !s.Up || s.Mesh.NodeRoutesDeferred {
		return bootrules.TunnelTraffic{}, false
	}
	nodes, routing := a.mesh.validatedNodes.List(), a.mesh.routingConfig()
	podRange := a.guardedPodAddresses(nodes)
	routing.Bounds.PodRanges = podRange.Ranges
	pods := bootrules.NewPodTraffic(nodes, routing.Bounds, routing.Migration)
	pods.NextPodCIDRs = podRange.NextPodCIDRs
	return bootrules.TunnelTraffic{Nodes: a.mesh.antiSpoofingExceptions(nodes).NodeTraffic, Pods: pods, LacksPodRange: podRange.Ranges == nil}, true
}

// watchBootRoutes reports route changes to the reconciler, because a routing daemon may start after the agent.
func (a *agent) watchBootRoutes(ctx context.Context, reconciler *bootrules.Reconciler) error {
	if !reconciler.Enabled {
		<-ctx.Done()
		return nil
	}
	return watchRtnetlink(ctx, []uint{unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE}, reconciler.IsRelevantRoute, reconciler.RoutesChanged)
}

// bootTasks returns the long-lived tasks of boot protection, by name.
func (a *agent) bootTasks(reconciler *bootrules.Reconciler) map[string]task.Func {
	follow := func(changed <-chan struct{}) task.Func {
		return func(ctx context.Context) error { return task.OnEach(ctx, changed, reconciler.Changed.Notify) }
	}
	return map[string]task.Func{
		"follow the mesh for the next boot":      follow(a.mesh.changed.Subscribe()),
		"follow the pod range for the next boot": follow(a.podRange.Changed.Subscribe()),
		"follow the firewall for the next boot":  follow(a.nodeFirewall.controller.StatusChanged.Subscribe()),
		"follow the routes for the next boot":    func(ctx context.Context) error { return a.watchBootRoutes(ctx, reconciler) },
		"save rules for the next boot": func(ctx context.Context) error {
			pod := types.NamespacedName{Namespace: agentNamespace(), Name: os.Getenv("POD_NAME")}
			return reconciler.RunAndRemoveOnUninstall(ctx, a.client, pod)
		},
	}
}
