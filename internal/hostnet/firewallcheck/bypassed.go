package firewallcheck

import (
	"fmt"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/internal/hostnet/netwalk"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/internal/problems"
)

// bypassedRules reports the rules that drop node traffic on the node's network interface, but not inside the tunnel. A
// chain's default verdict does not count, because the manual's set-up of firewalld trusts the tunnel on purpose.
func bypassedRules(firewalls *netwalk.Firewalls, needs []need) (found []agentapi.Problem) {
	var places []string
	traffic := map[string][]string{}
	for _, n := range needs {
		if !n.replacesUnderlay {
			continue
		}
		direct := firewalls.Check(*n.ifAllowed)
		if direct.IsCertain() && !direct.ByDefault && firewalls.Check(n.Sample) == nil {
			places = appendNew(places, direct.Place)
			traffic[direct.Place] = appendNew(traffic[direct.Place], n.traffic)
		}
	}
	for _, place := range places {
		found = append(found, problems.WithDefaults(agentapi.Problem{
			Code: agentapi.CodeFirewallRuleBypassed, Detail: fmt.Sprintf("%s does not apply to %s", place, phrase.List(traffic[place], maxListed)),
			Effect: "The rule drops that traffic on the node's network interface, but the traffic now uses kith0 and kith1.",
			Remedy: "Make the rule match Kith's interfaces too, ahead of any rule that accepts them. If it is not meant for nodes, exempt their IPs from it.",
		}))
	}
	return found
}
