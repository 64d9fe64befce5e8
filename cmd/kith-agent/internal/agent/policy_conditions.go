package agent

import (
	"context"
	"sync"

	"github.com/kithnet/kith/cmd/kith-agent/internal/digests"
	"github.com/kithnet/kith/cmd/kith-agent/internal/egressnode"
	"github.com/kithnet/kith/cmd/kith-agent/internal/firewallnode"
	"github.com/kithnet/kith/overlay"
	policykube "github.com/kithnet/kith/policy/kube"
	"github.com/kithnet/kith/task"
)

// publishPolicyDigest publishes a digest of the ClusterNetworkPolicies, EgressGateways and NodeFirewalls that this
// node's kernel enforces.
func (pc *policyComponent) publishPolicyDigest(ctx context.Context) error {
	if err := pc.nodeWatch.WaitSynced(ctx); err != nil {
		return nil
	}
	return task.IgnoreCanceled(ctx, pc.appliedPolicies.Publish(ctx, func(ctx context.Context, digest string) error {
		gateways, known := pc.egress.Report()
		if !known {
			return nil
		}
		return pc.digestExchange.Publish(ctx, digests.WithFirewall(digests.WithGateways(digest, gateways), pc.firewallReport()))
	}))
}

// gatewayConditionWriter returns the inputs for the conditions of EgressGateways, which the writer of the policies'
// conditions writes too.
func (pc *policyComponent) gatewayConditionWriter() egressnode.ConditionWriter {
	return egressnode.ConditionWriter{
		IsWriter:       pc.isConditionWriter,
		Live:           pc.liveNodes,
		ReportsChanged: pc.digestExchange.Changed.Subscribe(),
		Reports: func() map[string]string {
			reports, migration := pc.digestExchange.GatewayReports(), overlay.Migration{Interfaces: pc.cfg.Migration.Interfaces, Nodes: pc.cfg.Migration.Nodes}
			for _, n := range pc.validatedNodes.List() {
				if migration.Pending(n) {
					reports[n.Name] = "" // its pods run without an agent
				}
			}
			return reports
		},
	}
}

func (pc *policyComponent) firewallConditionWriter() firewallnode.ConditionWriter {
	return firewallnode.ConditionWriter{
		IsWriter: pc.isConditionWriter, Reports: pc.digestExchange.FirewallReports, ReportsChanged: pc.digestExchange.Changed.Subscribe(),
	}
}

func (pc *policyComponent) isConditionWriter() bool {
	return len(pc.liveNodes()) > 0 && pc.digestExchange.Writes()
}

// writeConditions keeps the status conditions of all ClusterNetworkPolicies up to date while this agent is the elected
// writer.
func (pc *policyComponent) writeConditions(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-pc.meshJoined:
	}
	policies := func() []policykube.Object {
		if pc.appliedPolicies.Digest() == "" || !pc.digestExchange.Writes() {
			return nil
		}
		return pc.appliedPolicies.List()
	}
	var forward sync.WaitGroup
	defer forward.Wait()
	forward.Go(func() {
		for annotated := pc.nodeWatch.EnforcedChanged(); ; pc.digestExchange.Changed.Notify() {
			select {
			case <-ctx.Done():
				return
			case <-annotated:
			}
		}
	})
	policykube.NewStatusWriter(pc.log, policies, pc.digestExchange.Digests, pc.clusterPolicyWatch.SetStatus).Run(ctx, pc.appliedPolicies.Changed(), pc.digestExchange.Changed.Subscribe())
	return nil
}
