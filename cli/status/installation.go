package status

import (
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/problems"
)

// CheckSettings adds a problem for the ready nodes that lack a protection which the ConfigMap asks for. That can happen
// because an agent reads its configuration only at startup. The problem is only a warning while Kubernetes is replacing
// the DaemonSet's pods.
func (c *Cluster) CheckSettings(want config.Config, set *appsv1.DaemonSet) {
	var cause agentapi.Cause
	hasOldPods := set.Status.ObservedGeneration < set.Generation || set.Status.UpdatedNumberScheduled < set.Status.DesiredNumberScheduled
	if hasOldPods && set.Spec.UpdateStrategy.Type != appsv1.OnDeleteDaemonSetStrategyType {
		cause = agentapi.CauseRollout
	}
	check := func(setting string, lacks func(*agentapi.Report) bool) {
		var nodes []string
		for _, n := range c.Nodes {
			if n.Ready() && lacks(n.Report) {
				nodes = append(nodes, n.Node)
			}
		}
		if len(nodes) > 0 {
			c.addProblem(agentapi.Problem{
				Code: problems.CodeNodeBehind, Cause: cause, Detail: "the agent runs without the ConfigMap's " + setting,
				Effect: "The node lacks this protection.", Remedy: "Unless a rollout is in progress, delete the node's agent pod.",
			}, nodes)
		}
	}
	check("policy.tenantAudit: false", func(r *agentapi.Report) bool { return want.Policy.IgnoreTenantAudit && !r.IgnoresTenantAudit })
	check("encryptNodes: true", func(r *agentapi.Report) bool { return want.EncryptNodes && !r.EncryptNodes })
	check("bootProtection: true", func(r *agentapi.Report) bool { return want.BootProtection && r.Boot == "" })
}

// AddMissingAdmissionPolicies reports that the named policies or their bindings do not exist. That is an error for
// those that confine a node or a tenant. The others guard against mistakes, and may have been removed on purpose.
func (c *Cluster) AddMissingAdmissionPolicies(names []string) {
	p := agentapi.Problem{
		Code: agentapi.CodeAdmissionPolicyIneffective, Detail: "these admission policies or their bindings are missing: " + strings.Join(names, ", "),
		Effect: "The API server accepts the changes that they guard against.", Remedy: "Run kith install, or apply Kith's manifest or chart again.",
	}
	confining := []string{"kith-node", "kith-annotations", "kith-pod-cidrs", "kith-secret", "kith-status", "kith-history", "kith-namespace-mode"}
	if slices.ContainsFunc(names, func(name string) bool { return slices.Contains(confining, name) }) {
		p.Cause = agentapi.CauseFailsOpen
	}
	c.addProblem(p, c.nodeNames())
}
