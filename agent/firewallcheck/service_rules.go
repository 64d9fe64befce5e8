package firewallcheck

import (
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/internal/problems"
)

const kubeProxyMetricsPort, kubeProxyHealthPort = 10249, 10256

// serviceRuleProblems reports that kube-proxy runs but has no rules for the pods' IP family, as after "nft flush
// ruleset" or "iptables -t nat -F".
func (p *planner) serviceRuleProblems(firewalls *netwalk.Firewalls) []agentapi.Problem {
	if !p.self.mesh.IsValid() || !slices.ContainsFunc(p.host.listeners, isKubeProxy) || firewalls.HasServiceRules() {
		return nil
	}
	return []agentapi.Problem{problems.WithDefaults(agentapi.Problem{
		Code: agentapi.CodeServiceRulesDeleted, Detail: "kube-proxy runs, but the node lacks its NAT rules for " + phrase.Family(p.internetIP),
	})}
}

// isKubeProxy recognizes kube-proxy by its ports, because k3s builds it into another program.
func isKubeProxy(l listener) bool {
	return l.protocol == unix.IPPROTO_TCP && (l.Port() == kubeProxyMetricsPort || l.Port() == kubeProxyHealthPort)
}
