package kernel

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cmd/internal/nodefirewall"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/hear"
)

// maxManagementClients keeps the response small under a flood of connections.
const maxManagementClients = 1 << 15

// Exposure describes the calling thread's network namespace, to which f applies.
func Exposure(f nodefirewall.Filter) (e agentapi.Exposure, err error) {
	if e.Listeners, err = listeners(); err != nil {
		return e, err
	}
	e.Listeners = slices.DeleteFunc(e.Listeners, func(l agentapi.Listener) bool {
		addr := l.Address.Addr()
		return addr.IsLoopback() || addr.IsLinkLocalUnicast() || f.IsPod(addr) || l.Protocol == "UDP" && slices.Contains(f.OpenUDPPorts(), l.Address.Port())
	})
	e.ManagementPorts = f.ManagementPorts()
	err = hear.Tracked(func(c flow.Tracked) {
		client := c.Source.Addr()
		toManagement := c.Protocol == unix.IPPROTO_TCP && slices.Contains(e.ManagementPorts, cmp.Or(c.Service, c.Destination).Port()) && !f.IsPod(c.Destination.Addr())
		if toManagement && c.Answered && !client.IsLoopback() && client != c.Destination.Addr() && !f.Contains(client) && len(e.ManagementClients) < maxManagementClients {
			e.ManagementClients = append(e.ManagementClients, c.Source)
		}
	})
	return e, err
}

func listeners() (all []agentapi.Listener, err error) {
	for _, protocol := range []struct {
		name  string
		list  func(family uint8) ([]*netlink.Socket, error)
		state uint8
	}{{"TCP", netlink.SocketDiagTCP, netlink.TCP_LISTEN}, {"UDP", netlink.SocketDiagUDP, netlink.TCP_CLOSE}} {
		for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
			sockets, err := protocol.list(family)
			if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
				return nil, fmt.Errorf("list %s sockets (kernel modules tcp_diag and udp_diag): %w", protocol.name, err)
			}
			for _, s := range sockets {
				if addr, ok := netip.AddrFromSlice(s.ID.Source); ok && s.State == protocol.state {
					all = append(all, agentapi.Listener{Protocol: protocol.name, Address: netip.AddrPortFrom(addr.Unmap(), s.ID.SourcePort)})
				}
			}
		}
	}
	return all, nil
}
