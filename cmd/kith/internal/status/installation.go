package status

import (
	"strings"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/config"
	"github.com/kithnet/kith/internal/problems"
)

// CheckSettings adds a problem for the ready nodes that lack a protection which the ConfigMap asks for. That can happen
// because an agent reads its configuration only at startup.
func (c *Cluster) CheckSettings(want config.Config) {
	check := func(setting string, lacks func(*agentapi.Report) bool) {
		var nodes []string
		for _, n := range c.Nodes {
			if n.Ready() && lacks(n.Report) {
				nodes = append(nodes, n.Node)
			}
		}
		if len(nodes) > 0 {
			c.addProblem(agentapi.Problem{
				Code: problems.CodeNodeBehind, Detail: "the agent runs without the ConfigMap's " + setting,
				Effect: "The node lacks this protection.", Remedy: "Unless a rollout is in progress, delete the node's agent pod.",
			}, nodes)
		}
	}
	check("policy.tenantAudit: false", func(r *agentapi.Report) bool { return want.Policy.IgnoreTenantAudit && !r.IgnoresTenantAudit })
	check("encryptNodes: true", func(r *agentapi.Report) bool { return want.EncryptNodes && !r.EncryptNodes })
	check("bootProtection: true", func(r *agentapi.Report) bool { return want.BootProtection && r.Boot == "" })
}

// AddMissingAdmissionPolicies adds the error that the named policies or their bindings do not exist.
func (c *Cluster) AddMissingAdmissionPolicies(names []string) {
	c.addProblem(agentapi.Problem{
		Code: agentapi.CodeAdmissionPolicyIneffective, Cause: agentapi.CauseFailsOpen,
		Detail: "these admission policies or their bindings are missing: " + strings.Join(names, ", "),
		Effect: "The API server accepts the changes that they guard against.", Remedy: "Run kith install, or apply Kith's manifest or chart again.",
	}, c.nodeNames())
}
