package agent

import (
	"context"
	"sync"

	policykube "github.com/kithnet/kith/policy/kube"
	"github.com/kithnet/kith/task"
)

// publishPolicyDigest publishes a digest of the ClusterNetworkPolicies that this node's kernel enforces.
func (pc *policyComponent) publishPolicyDigest(ctx context.Context) error {
	if err := pc.nodeWatch.WaitSynced(ctx); err != nil {
		return nil
	}
	return task.IgnoreCanceled(ctx, pc.appliedPolicies.Publish(ctx, pc.digestExchange.Publish))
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
