package firewallcheck

import (
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/policy/egress"
)

// maxSampledDestinations limits the route lookups for one EgressGateway and IP family.
const maxSampledDestinations = 8

// misroutedGateways reports the EgressGateways whose traffic this node cannot route, or routes through another
// interface than the one that has their address. The kernel chooses the route before SNAT, so that address has no
// influence on it.
func (p *planner) misroutedGateways() (found []agentapi.Problem) {
	owners := map[netip.Addr]string{}
	for _, ip := range p.Egress.LocalIPs {
		if p.inFamily(ip) {
			owners[ip] = netwalk.InterfaceOf(ip)
		}
	}
	for _, o := range p.Egress.Objects {
		i := slices.IndexFunc(o.Addresses, func(ip netip.Addr) bool { _, isLocal := owners[ip]; return isLocal })
		if i < 0 || !p.Egress.Serves(o) || owners[o.Addresses[i]] == "" || len(p.Egress.MisroutedOf(o)) > 0 { // the controller reports the last
			continue
		}
		source, owner := o.Addresses[i], owners[o.Addresses[i]]
		for _, to := range p.sampleDestinations(o) {
			problem := agentapi.Problem{Code: agentapi.CodeEgressGatewayMisrouted, Object: "EgressGateway " + o.Name}
			switch out, err := netwalk.OutgoingInterface(unix.IPPROTO_TCP, anyPort, netip.AddrPortFrom(to, httpsPort)); {
			case netwalk.IsUnroutable(err):
				problem.Cause, problem.Detail = agentapi.CauseTrafficLost, err.Error()
				problem.Effect = "This gateway cannot deliver that traffic. Nodes avoid it only if the object has probeTargets."
				problem.Remedy = "Correct the gateway's routes, or remove that destination from spec.destinations."
			case err == nil && out != owner && out != "lo":
				problem.Detail = fmt.Sprintf("its address %s is on %s, but the route to %s uses %s", source, owner, to, out)
			default:
				continue
			}
			found = append(found, problems.WithDefaults(problem))
			break
		}
	}
	return found
}

// sampleDestinations returns the sample host on the internet if o covers it, and otherwise one IP of each destination.
func (p *planner) sampleDestinations(o egress.EgressGateway) (samples []netip.Addr) {
	if supernet.AnyContains(o.Destinations, p.internetIP) {
		return []netip.Addr{p.internetIP}
	}
	for _, cidr := range o.Destinations {
		ip := cidr.Addr()
		if !cidr.IsSingleIP() {
			ip = ip.Next()
		}
		if len(samples) < maxSampledDestinations && p.inFamily(ip) && !supernet.AnyContains(p.Egress.InternalCIDRs, ip) {
			samples = append(samples, ip)
		}
	}
	return samples
}
