package firewallcheck

import (
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/internal/hostnet/netwalk"
	"github.com/kithnet/kith/internal/problems"
)

// divertedTraffic reports the rules that exempt the pods' connections from conntrack, or pass them to a transparent
// proxy. The samples go to the internet, so the rules of NodeLocal DNSCache, which name its IPs, do not match them.
func (p *planner) divertedTraffic(firewalls *netwalk.Firewalls) (found []agentapi.Problem, err error) {
	if !p.pod.ip.IsValid() || !p.internet.ip.IsValid() {
		return nil, nil
	}
	for _, l := range []listener{
		{unix.IPPROTO_UDP, netip.AddrPortFrom(p.outside, dnsPort)},
		{unix.IPPROTO_TCP, netip.AddrPortFrom(p.outside, httpPort)},
		{unix.IPPROTO_TCP, netip.AddrPortFrom(p.outside, httpsPort)},
	} {
		d, err := firewalls.FindDiversion(connection(l.protocol, p.pod, p.internet, l.Port()))
		switch {
		case err != nil:
			return nil, err
		case d == nil:
		case d.Untracked:
			found = append(found, untrackedProblem(d.Place, l.portName()))
		default:
			found = append(found, p.proxiedProblem(d.Place))
		}
	}
	return found, nil
}

func untrackedProblem(place, port string) agentapi.Problem {
	return problems.WithDefaults(agentapi.Problem{
		Code: agentapi.CodePodTrafficDiverted, Severity: agentapi.SeverityError,
		Detail: place + " exempts the pods' connections to " + port + " from conntrack",
		Effect: "These connections fail if they use a Service or leave the cluster, because NAT needs conntrack.",
		Remedy: "Delete the rule, or limit it to the node's own server, as with -m addrtype --dst-type LOCAL. " +
			"Delete any rule that exempts incoming replies from that port.",
	})
}

// proxiedProblem is only a warning without EgressGateways, because the cluster may have no egress policy. If a proxied
// connection violates one, the agent reports KernelDisagrees.
func (p *planner) proxiedProblem(place string) agentapi.Problem {
	problem := agentapi.Problem{
		Code: agentapi.CodePodTrafficDiverted, Severity: agentapi.SeverityWarning,
		Detail: place + " passes the pods' external connections to a transparent proxy on the node",
		Effect: "The egress rules of NetworkPolicies do not apply to these connections, and EgressGateways do not work.",
		Remedy: "Exempt the interfaces kith* from that rule.",
	}
	if len(p.Egress.Objects) > 0 {
		problem.Severity = agentapi.SeverityError
	}
	return problems.WithDefaults(problem)
}
