package firewallcheck

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

// forwardingProblems reports the node's uplinks whose own sysctl turns IPv4 forwarding off. The agent does not repair
// that, because the interfaces belong to the node's network manager. IPv6 forwarding has no such switch per interface.
func (p *planner) forwardingProblems() (found []agentapi.Problem) {
	if !p.internetIP.Is4() || !p.self.pod.IsValid() || isForwardingOff("all") { // the agent repairs the node-wide setting
		return nil
	}
	for _, name := range slices.Compact([]string{p.underlay, p.internet.iface}) {
		if !isForwardingOff(name) {
			continue
		}
		// With slashes, sysctl accepts an interface name that contains a dot, as those of VLANs do.
		setting := fmt.Sprintf("net/ipv4/conf/%s/forwarding", name)
		problem := problems.WithDefaults(agentapi.Problem{
			Code:   agentapi.CodeFirewallDropsPodTraffic,
			Detail: fmt.Sprintf("the sysctl %s is 0, which drops all traffic for pods that arrives on %s", setting, name),
			Remedy: "Enable forwarding in the interface's network configuration. Run on the node: sysctl -w " + setting + "=1",
		})
		if name != p.underlay {
			problem = problems.WithCause(problem, agentapi.CauseLimitedEffect)
		}
		found = append(found, problem)
	}
	return found
}

func isForwardingOff(iface string) bool {
	value, err := os.ReadFile("/proc/sys/net/ipv4/conf/" + iface + "/forwarding")
	return err == nil && strings.TrimSpace(string(value)) == "0"
}
