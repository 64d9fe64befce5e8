package lint

import (
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// deniedOverUDP checks an address that a client may reach, if its Service has one port for both TCP and UDP. Many
// clients need only TCP, so a denial of UDP is a finding only if the port is that of DNS, or if a rule shows the
// mistake.
func (l *linter) deniedOverUDP(client pod, a Address, d destination) []connectionSide {
	if len(d.ports) < 2 || d.servers[0].Namespace == "" {
		return nil
	}
	server := d.servers[0]
	for _, port := range d.ports {
		number, _ := server.resolve(port)
		hasBoth := port.Protocol == identity.UDP && l.listensOn(server, number) && l.listensOn(server, onePort(identity.TCP, number.First))
		if !hasBoth {
			continue
		}
		if a.Port == 0 && l.deniedSides(client, d.servers, []policy.Port{onePort(identity.TCP, number.First)}) != nil {
			continue
		}
		denied := l.deniedSides(client, d.servers, []policy.Port{port})
		if denied == nil {
			continue
		}
		if a.Port == dnsPort || a.isResolver {
			return denied
		}
		for _, s := range denied {
			if _, found := l.ruleWithoutUDP(s); found {
				return denied
			}
		}
		l.addUnknownAddress(unknownIfUDPNeeded, a)
	}
	return nil
}

// ruleWithoutUDP returns the rule that was evidently meant to allow a side over UDP. Either it lists the same port
// twice for TCP, which is the default protocol, or it says which of the unknown clients are wanted.
func (l *linter) ruleWithoutUDP(s connectionSide) (rule, bool) {
	if s.port.Protocol != identity.UDP {
		return rule{}, false
	}
	for _, p := range s.isolating() {
		for r := range eachRule(p) {
			n := r.countOverTCP(*s.server(), s.port)
			isForAnyClient := s.direction == policy.Ingress && s.peer.Namespace == "" && len(l.selectedPods(p)) <= 1
			namesWantedClients := n == 1 && isForAnyClient
			isIntended := n > 1 || namesWantedClients
			if r.direction == s.direction && isIntended && s.mayBeAllowedBy(withRules(p, r.direction, policy.Rules{r.onPort(s.port)})) {
				return r, true
			}
		}
	}
	return rule{}, false
}

// countOverTCP returns how often a rule lists the number of a server's port for TCP.
func (r rule) countOverTCP(server pod, port policy.Port) int {
	port, _ = server.resolve(port)
	return len(filter(r.Ports, func(listed policy.Port) bool {
		listed, _ = server.resolve(listed)
		return listed == onePort(identity.TCP, port.First)
	}))
}
