package agent

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

// servicesOnReservedPorts reports the Services that use one of Kith's ports on an IP of this node. serviceAt returns
// the Service that has a destination, or "".
func servicesOnReservedPorts(ports cni.ReservedPorts, nodeIPs []netip.Addr, serviceAt func(protocol string, at netip.AddrPort) string) (all []agentapi.Problem) {
	for _, port := range ports {
		if port.ConfigKey == "health.port" || port.ConfigKey == "metrics.address" {
			continue // DNAT takes precedence over these listeners
		}
		for _, ip := range nodeIPs {
			protocol, at := strings.ToUpper(port.Protocol), netip.AddrPortFrom(ip, port.Port)
			if name := serviceAt(protocol, at); name != "" {
				all = append(all, problems.WithDefaults(agentapi.Problem{
					Code: agentapi.CodeHostPortReserved, Object: "Service " + name,
					Detail: fmt.Sprintf("%s/%s is used by Kith", at, protocol),
					Effect: "Packets for this address do not reach the Service.",
					Remedy: "Use another port or IP for the Service, or change " + port.ConfigKey + " in Kith's configuration.",
				}))
			}
		}
	}
	return all
}
