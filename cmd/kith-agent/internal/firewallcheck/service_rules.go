package firewallcheck

import (
	"fmt"
	"slices"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cmd/kith-agent/internal/netwalk"
	"github.com/kithnet/kith/internal/problems"
)

const (
	kubeProxyMetricsPort, kubeProxyHealthPort = 10249, 10256
	// servicesChain is kube-proxy's main chain in the nat table, in the iptables and IPVS modes.
	servicesChain = "KUBE-SERVICES"
)

// serviceRuleProblems reports that kube-proxy runs but has no rules, as after a firewall has loaded a file that starts
// with "flush ruleset". kube-proxy is recognized by its ports, because k3s builds it into another program.
func (h host) serviceRuleProblems() ([]agentapi.Problem, error) {
	if !slices.ContainsFunc(h.listeners, func(l listener) bool {
		return l.protocol == unix.IPPROTO_TCP && (l.Port() == kubeProxyMetricsPort || l.Port() == kubeProxyHealthPort)
	}) {
		return nil, nil
	}
	if present, err := hasServiceRules(); present || err != nil {
		return nil, err
	}
	return []agentapi.Problem{problems.WithDefaults(agentapi.Problem{
		Code: agentapi.CodeServiceRulesDeleted, Detail: "kube-proxy runs, but the node has none of its rules",
	})}, nil
}

func hasServiceRules() (bool, error) {
	conn := &nftables.Conn{}
	tables, err := conn.ListTables()
	if err != nil {
		return false, fmt.Errorf("look for kube-proxy's rules: %w", err)
	}
	for _, table := range tables {
		switch table.Name {
		case "kube-proxy":
			return true, nil
		case "nat":
			// ListChain does not wrap its errors, so every error counts as a missing chain.
			if _, err := conn.ListChain(table, servicesChain); err == nil {
				return true, nil
			}
		}
	}
	return netwalk.HasLegacyChain("nat", servicesChain)
}
