package hostport

import (
	"fmt"
	"net"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/agent/localpod"
)

// deleteUntranslatedFlows deletes the conntrack entries of UDP flows that started while their host port had no rule.
// Such a flow would bypass NAT for as long as its client keeps sending.
func deleteUntranslatedFlows(forwards []localpod.PortForward) error {
	ports := map[netlink.InetFamily][]uint16{}
	for _, f := range forwards {
		if protocolNumber(f) == unix.IPPROTO_UDP {
			key := netlink.InetFamily(tableFamily(f))
			ports[key] = append(ports[key], f.Port)
		}
	}
	local, err := net.InterfaceAddrs()
	if err != nil {
		return fmt.Errorf("list the node's addresses: %w", err)
	}
	for key := range ports {
		if _, err := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, key, untranslatedFlowFilter{ports[key], local}); err != nil {
			return fmt.Errorf("delete stale conntrack entries of UDP host ports: %w", err)
		}
	}
	return nil
}

type untranslatedFlowFilter struct {
	ports     []uint16
	nodeAddrs []net.Addr
}

// MatchConntrackFlow matches UDP flows to one of the ports whose destination is still the node itself, because DNAT was
// not applied.
func (u untranslatedFlowFilter) MatchConntrackFlow(flow *netlink.ConntrackFlow) bool {
	return flow.Forward.Protocol == unix.IPPROTO_UDP && slices.Contains(u.ports, flow.Forward.DstPort) &&
		slices.ContainsFunc(u.nodeAddrs, func(a net.Addr) bool {
			prefix, ok := a.(*net.IPNet)
			return ok && prefix.IP.Equal(flow.Reverse.SrcIP)
		})
}
