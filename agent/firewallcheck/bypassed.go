package firewallcheck

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/policy/compile"
)

// bypassedRules reports the rules that drop node traffic on the node's network interface, but not inside the tunnel. A
// chain's default verdict does not count, because the manual's set-up of firewalld trusts the tunnel on purpose.
func bypassedRules(firewalls *netwalk.Firewalls, requirements []requirement) (found []agentapi.Problem) {
	var places []string
	traffic := map[string][]string{}
	for _, n := range requirements {
		if !n.replacesUnderlay {
			continue
		}
		direct := firewalls.Check(*n.ifAllowed)
		if direct.IsCertain() && !direct.ByDefault && firewalls.Check(n.Sample) == nil {
			places = appendNew(places, direct.DroppedBy)
			traffic[direct.DroppedBy] = appendNew(traffic[direct.DroppedBy], n.traffic)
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

// bypassedPortForwards reports the port forwards that apply to a peer's connections on the node's network interface, but
// not inside the tunnel. A rule that applies only inside the tunnel is assumed to be the copy of such a port forward.
func (p *planner) bypassedPortForwards(firewalls *netwalk.Firewalls) []agentapi.Problem {
	if !p.tunneledPeer.IsValid() || !p.node.ip.IsValid() {
		return nil
	}
	forwardsOn := func(iface string) (rules []string) {
		bits := p.node.ip.BitLen()
		t := netwalk.Traffic{From: netip.PrefixFrom(p.tunneledPeer, bits), In: iface, To: netip.PrefixFrom(p.node.ip, bits)}
		for _, rule := range firewalls.FindPortForwards(t) {
			rules = appendNew(rules, rule.String())
		}
		return rules
	}
	direct := forwardsOn(p.underlay)
	for _, device := range compile.Devices {
		if tunneled := forwardsOn(device); len(tunneled) < len(direct) {
			missed := slices.DeleteFunc(direct, func(rule string) bool { return slices.Contains(tunneled, rule) })
			return []agentapi.Problem{problems.WithDefaults(agentapi.Problem{
				Code:   agentapi.CodeFirewallRuleBypassed,
				Detail: fmt.Sprintf("encrypted traffic from other nodes or their pods misses the port forward of %s", phrase.List(missed, maxListed)),
				Effect: fmt.Sprintf("The port is forwarded on %s, but that traffic arrives on kith0 and kith1.", p.underlay),
				Remedy: "Select the node's IP as the destination instead of the interface. In firewalld, add the port forward to the zone trusted as well.",
			})}
		}
	}
	return nil
}
