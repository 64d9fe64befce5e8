package preflight

import (
	"encoding/json"
	"strconv"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

// k3sArgsAnnotation is where k3s publishes its arguments, including the keys of its configuration files, as a JSON
// list.
const k3sArgsAnnotation = "k3s.io/node-args"

// checkPolicyEngines reports kube-router's network policy controller, which needs no DaemonSet on k3s. The finding does
// not block the upgrade of an installed Kith.
func (c *clusterFacts) checkPolicyEngines(f findings) {
	severity := agentapi.SeverityError
	if c.kithIsInUse() {
		severity = agentapi.SeverityWarning
	}
	const effect = ", and rejects traffic that Kith's audit mode or Admin tier allows"
	enabled := false
	for _, n := range c.nodes {
		if n.builtInCNIDistro() == "k3s" && enablesK3sPolicyController(n.k3sArgs) {
			enabled = true
			f.add(severity, problems.PreflightOtherPolicyEngine, n.Name, "k3s runs without disable-network-policy, so its own controller enforces NetworkPolicies"+effect,
				"Set disable-network-policy: true on every server, and remove the controller's rules from all nodes, as docs/install/k3s.md describes.")
		}
	}
	for _, n := range c.nodes {
		switch {
		case enabled || n.facts == nil:
		case n.facts.KubeRouterChains:
			f.add(severity, problems.PreflightOtherPolicyEngine, n.Name, "iptables has the KUBE-ROUTER chains of kube-router or k3s, so it enforces NetworkPolicies"+effect,
				"Stop the controller (disable-network-policy in k3s, --run-firewall=false in kube-router). Then reboot the node, or delete the rules as docs/install/k3s.md describes.")
		case n.facts.KubeRouterError != "" && n.facts.NftablesError == "":
			f.addWarning(problems.PreflightOtherPolicyEngine, n.Name, "the node's firewall could not be read: "+n.facts.KubeRouterError,
				"Check that iptables-save lists no KUBE-ROUTER chains.")
		}
	}
}

// enablesK3sPolicyController reports whether the value of k3sArgsAnnotation is that of a server without
// disable-network-policy. Agents take the setting from their server.
func enablesK3sPolicyController(annotation string) bool {
	var args []string
	if json.Unmarshal([]byte(annotation), &args) != nil || len(args) == 0 || args[0] != "server" {
		return false
	}
	enabled := true
	for i, arg := range args {
		if arg != "--disable-network-policy" {
			continue
		}
		// k3s splits --flag=value into two elements. The last occurrence of a flag wins.
		enabled = false
		if i+1 < len(args) {
			disabled, err := strconv.ParseBool(args[i+1])
			enabled = err == nil && !disabled
		}
	}
	return enabled
}
