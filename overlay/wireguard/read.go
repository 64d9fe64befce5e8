package wireguard

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/nldump"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// routeProtocol is the routing protocol number that marks Kith's routes and rules, as routing daemons mark theirs.
const routeProtocol = netlink.RouteProtocol(0x4b)

// Read returns the mesh that is currently in the kernel. If a WireGuard device cannot be configured, as when
// wireguard-go is not running, its Lane has an empty Device field, but its addresses and routes are still returned.
func (d *Device) Read(ctx context.Context) (overlay.Mesh, error) {
	var mesh overlay.Mesh
	var err error
	if mesh.Unreachable, mesh.Fallbacks, err = d.readUnreachable(); err != nil {
		return overlay.Mesh{}, err
	}
	if mesh.Rules, err = d.readRules(); err != nil {
		return overlay.Mesh{}, err
	}
	for i, l := range d.lanes {
		routes, err := l.read(ctx, &mesh.Lanes[i])
		if err != nil {
			return overlay.Mesh{}, err
		}
		for _, r := range routes {
			r.Lane = i
			mesh.Routes = append(mesh.Routes, r)
		}
	}
	mesh.Sort()
	return mesh, nil
}

func (l *lane) read(ctx context.Context, into *overlay.Lane) ([]overlay.Route, error) {
	link, present, err := l.findLink()
	if err != nil || !present || !l.matchesMode(link) {
		return nil, err
	}
	l.linkIndex.Store(int32(link.Attrs().Index))
	routes, err := l.readLink(into, link)
	if err != nil {
		return nil, err
	}
	var peers []overlay.Peer
	config, err := l.readConfig(ctx, func(p devicePeer) {
		peers = append(peers, overlay.Peer{
			Key: p.Key, Endpoint: l.reportedEndpoint(p.Key, p.Endpoint), AllowedIPs: p.AllowedIPs, Keepalive: p.keepalive, Preshared: p.preshared,
		})
	})
	if isNotServed(err) {
		return routes, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read device %s: %w", l.name, err)
	}
	into.Device, into.Key = l.name, config.publicKey
	into.ListenPort, into.Peers = config.listenPort, peers
	return routes, nil
}

func (l *lane) findLink() (netlink.Link, bool, error) {
	link, err := l.rtnetlink.LinkByName(l.name)
	var absent netlink.LinkNotFoundError
	if errors.As(err, &absent) {
		return nil, false, nil
	}
	if err != nil {
		return nil, false, fmt.Errorf("find device %s: %w", l.name, err)
	}
	return link, true, nil
}

// matchesMode reports whether link has the type that the current mode uses, and so is not a leftover of the other mode.
func (l *lane) matchesMode(link netlink.Link) bool {
	if l.mode == Kernel {
		return isKernelWireGuard(link)
	}
	return isTUN(link)
}

func isKernelWireGuard(link netlink.Link) bool { return link.Type() == "wireguard" }

func isTUN(link netlink.Link) bool { return link.Type() == "tuntap" || link.Type() == "tun" }

// isNotServed reports whether err means that no process serves the device: its control socket is missing or stale.
func isNotServed(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED)
}

// reportedEndpoint returns the endpoint that this process last set for a peer, or else the peer's current endpoint.
// This hides endpoint changes caused by roaming, so that the next plan does not undo them.
func (l *lane) reportedEndpoint(key claim.Key, current netip.AddrPort) netip.AddrPort {
	if !current.IsValid() {
		return netip.AddrPort{}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if set, ok := l.configuredEndpoints[key]; ok {
		return set
	}
	return current
}

func (l *lane) readLink(into *overlay.Lane, link netlink.Link) ([]overlay.Route, error) {
	into.MTU = link.Attrs().MTU
	// Report a device whose sysctls were modified as down, so that the next plan has a SetUp step, which restores the
	// sysctls.
	into.Up = link.Attrs().Flags&net.FlagUp != 0 && l.sysctls.hasDeviceSettings(l.name)
	addrs, err := nldump.Retry(func() ([]netlink.Addr, error) { return l.rtnetlink.AddrList(link, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list addresses of %s: %w", l.name, err)
	}
	for _, a := range addrs {
		p := toPrefix(*a.IPNet)
		if p.IsSingleIP() && !p.Addr().IsLinkLocalUnicast() {
			into.Addresses = append(into.Addresses, p.Addr())
		}
	}
	routes, err := l.listOwnRoutes(&netlink.Route{Type: unix.RTN_UNICAST, LinkIndex: link.Attrs().Index}, netlink.RT_FILTER_OIF)
	if err != nil {
		return nil, fmt.Errorf("list routes of %s: %w", l.name, err)
	}
	out := make([]overlay.Route, 0, len(routes))
	for _, r := range routes {
		src, _ := netip.AddrFromSlice(r.Src)
		route := overlay.Route{CIDR: toPrefix(*r.Dst), Src: src.Unmap(), MTU: r.MTU}
		if r.Table != unix.RT_TABLE_MAIN {
			route.Table = r.Table
		}
		out = append(out, route)
	}
	return out, nil
}

func (s *sharedState) readUnreachable() (own []netip.Prefix, fallbacks []overlay.Fallback, err error) {
	routes, err := s.listOwnRoutes(&netlink.Route{Type: unix.RTN_UNREACHABLE}, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("list unreachable routes: %w", err)
	}
	for _, r := range routes {
		if r.Table == unix.RT_TABLE_MAIN {
			own = append(own, toPrefix(*r.Dst))
		} else {
			fallbacks = append(fallbacks, overlay.Fallback{CIDR: toPrefix(*r.Dst), Table: r.Table})
		}
	}
	return own, fallbacks, nil
}

// listOwnRoutes returns Kith's routes of one type, from all tables.
func (s *sharedState) listOwnRoutes(filter *netlink.Route, mask uint64) ([]netlink.Route, error) {
	filter.Protocol = routeProtocol
	mask |= netlink.RT_FILTER_PROTOCOL | netlink.RT_FILTER_TYPE | netlink.RT_FILTER_TABLE
	return nldump.Retry(func() ([]netlink.Route, error) {
		return s.rtnetlink.RouteListFiltered(netlink.FAMILY_ALL, filter, mask)
	})
}
