package agent

import (
	"context"
	"sync"

	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/conditions"
	"github.com/kithnet/kith/policy/conditions/exchange"
	"github.com/kithnet/kith/policy/conditions/writer"
)

// publishEnforcedVersions publishes the versions of the ClusterNetworkPolicies, EgressGateways and NodeFirewalls that
// this node's kernel enforces.
func (a *agent) publishEnforcedVersions(ctx context.Context) error {
	if err := a.mesh.nodeWatch.WaitSynced(ctx); err != nil {
		return nil
	}
	return task.IgnoreCanceled(ctx, a.policy.appliedPolicies.Publish(ctx, func(ctx context.Context, digest string) error {
		gateways, known := a.egress.controller.Report()
		if !known {
			return nil
		}
		return a.policy.digestExchange.Publish(ctx, conditions.Report{Policies: digest, Gateways: gateways, Firewall: a.nodeFirewall.controller.Report()})
	}))
}

func digestMode(p config.Policy) exchange.Mode {
	switch {
	case p.DirectDigests:
		return exchange.Direct
	case p.AnnotatedDigests:
		return exchange.Annotated
	}
	return exchange.Automatic
}

// writeConditions keeps the status conditions of all kinds up to date while this agent is the elected writer.
func (a *agent) writeConditions(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-a.mesh.joined.Done():
	}
	if err := a.mesh.nodeWatch.WaitSynced(ctx); err != nil {
		return nil
	}
	reports := a.policy.digestExchange
	nodes := func() ([]conditions.Node, bool) { return reports.Collect(a.membership) }
	var loops sync.WaitGroup
	defer loops.Wait()
	for _, kind := range []writer.Kind{
		a.policy.appliedPolicies.Conditions(a.policy.clusterPolicyWatch.SetStatus),
		a.egress.controller.Conditions(a.egress.watch.SetStatus),
		a.nodeFirewall.controller.Conditions(a.nodeFirewall.watch.SetConditions),
	} {
		loop := writer.Loop{Log: a.log, Kind: kind, Nodes: nodes, ReportsChanged: reports.Changed.Subscribe()}
		loops.Go(func() { loop.Run(ctx) })
	}
	return task.OnEach(ctx, a.mesh.nodeWatch.PolicyDigestsChanged(), reports.Changed.Notify)
}

func (a *agent) membership() exchange.Membership {
	m := exchange.Membership{LiveNodes: a.mesh.liveNodes()}
	migration := overlay.Migration{Interfaces: a.cfg.Migration.Interfaces, Nodes: a.cfg.Migration.Nodes}
	for _, n := range a.mesh.validatedNodes.List() {
		m.All = append(m.All, n.Name)
		if migration.Pending(n) {
			m.UnmigratedNodes = append(m.UnmigratedNodes, n.Name)
		}
	}
	return m
}
