package install

import (
	"context"
	"strings"

	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
)

// hasBootProtection reports whether a configuration file, which may be nil or of another version, sets bootProtection.
func hasBootProtection(file *string) bool {
	var c struct{ BootProtection bool }
	return file != nil && yaml.Unmarshal([]byte(*file), &c) == nil && c.BootProtection
}

// agentsLosingBootProtection returns all agents if config turns bootProtection off, and otherwise none. Every rollback
// to v0.3.0 or older is preceded by or includes such a change, because those versions reject the key.
func (r *rollout) agentsLosingBootProtection(ctx context.Context, config string) ([]cluster.Agent, error) {
	if !hasBootProtection(r.checkpoint.Config) || hasBootProtection(&config) {
		return nil, nil
	}
	return r.Agents(ctx)
}

// keepsBootRules reports whether an agent, as it was before the rollout, has left its saved rules on the node. An agent
// deletes the rules only if it is running when the rollout replaces its pod.
func (r *rollout) keepsBootRules(a cluster.Agent) bool {
	return !r.changed[a.Node] || a.Pod == nil || cluster.NotRunningReason(a.Pod) != ""
}

// warnOfBootRules names the nodes for which keepsRules is true, and the command that deletes their saved rules.
func (i Installer) warnOfBootRules(agents []cluster.Agent, keepsRules func(cluster.Agent) bool) {
	var nodes []string
	for _, a := range agents {
		if keepsRules(a) {
			nodes = append(nodes, a.Node)
		}
	}
	if len(nodes) > 0 {
		i.Printf("warning: the agent was down on %s, and has not deleted any rules that bootProtection saved.\n"+
			"With v0.3.0 or older, every boot would load those rules. If you return to such a version, run there: "+
			"rm -f /var/lib/kith-install/boot.nft", strings.Join(nodes, ", "))
	}
}
