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

	"github.com/kithnet/kith/internal/linux/linkwatch"
	"github.com/kithnet/kith/internal/linux/nldump"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// routeProtocol is the routing protocol number that marks Kith's routes and rules, as routing daemons mark theirs.
const routeProtocol = netlink.RouteProtocol(linkwatch.OwnProtocol)

// Read returns the mesh that is currently in the kernel. If a WireGuard device cannot be configured, as when
// wireguard-go is not running, its Lane has an empty Device field, but its addresses and routes are still returned.
func (d *Device) Read(ctx context.Context) (overlay.Mesh, error) {
	var mesh overlay.Mesh
	own, err := d.listOwnRoutes()
	if err != nil {
		return overlay.Mesh{}, fmt.Errorf("list routes: %w", err)
	}
	mesh.LocalPodCIDRs, mesh.Fallbacks = own.unreachable, own.fallbacks
	if mesh.Rules, err = d.readRules(); err != nil {
		return overlay.Mesh{}, err
	}
	for i, l := range d.lanes {
		linkIndex, err := l.read(ctx, &mesh.Lanes[i])
		if err != nil {
			return overlay.Mesh{}, err
		}
		for _, r := range own.byLinkIndex[linkIndex] {
			r.Lane = i
			mesh.Routes = append(mesh.Routes, r)
		}
	}
	mesh.Sort()
	return mesh, nil
}

// read reads the device into a Lane, and returns its link index, or -1 if there is no device.
func (l *lane) read(ctx context.Context, into *overlay.Lane) (int, error) {
	link, present, err := l.findLink()
	if err != nil || !present || !l.matchesMode(link) {
		return -1, err
	}
	l.linkIndex.Store(int32(link.Attrs().Index))
	if err := l.readLink(into, link); err != nil {
		return -1, err
	}
	var peers []overlay.Peer
	config, err := l.readConfig(ctx, func(p devicePeer) {
		peers = append(peers, overlay.Peer{
			Key: p.Key, Endpoint: l.reportedEndpoint(p.Key, p.Endpoint), AllowedIPs: p.AllowedIPs, Keepalive: p.keepalive, PresharedKey: p.preshared,
		})
	})
	if isNotServed(err) {
		return link.Attrs().Index, nil
	}
	if err != nil {
		return -1, fmt.Errorf("read device %s: %w", l.name, err)
	}
	into.Device, into.Key = l.name, config.publicKey()
	into.ListenPort, into.Peers = config.listenPort, peers
	return link.Attrs().Index, nil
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

func (l *lane) readLink(into *overlay.Lane, link netlink.Link) error {
	into.MTU = link.Attrs().MTU
	// Report a device whose group or sysctls were modified as down, so that the next plan has a SetUp step, which
	// restores them.
	hasSettings := link.Attrs().Group == overlay.LaneGroup && l.sysctls.hasDeviceSettings(l.name)
	into.Up = link.Attrs().Flags&net.FlagUp != 0 && hasSettings
	addrs, err := nldump.Retry(func() ([]netlink.Addr, error) { return l.rtnetlink.AddrList(link, netlink.FAMILY_ALL) })
	if err != nil {
		return fmt.Errorf("list addresses of %s: %w", l.name, err)
	}
	for _, a := range addrs {
		p := toPrefix(*a.IPNet)
		if p.IsSingleIP() && !p.Addr().IsLinkLocalUnicast() {
			into.Addresses = append(into.Addresses, p.Addr())
		}
	}
	return nil
}

// ownRoutes holds Kith's routes from all tables.
type ownRoutes struct {
	unreachable []netip.Prefix
	fallbacks   []overlay.Fallback
	byLinkIndex map[int][]overlay.Route // the unicast routes
}

// listOwnRoutes reads all types of routes in one dump, because the kernel returns every route of the node for each dump.
func (s *sharedState) listOwnRoutes() (ownRoutes, error) {
	return nldump.Retry(func() (ownRoutes, error) {
		own := ownRoutes{byLinkIndex: map[int][]overlay.Route{}}
		filter, mask := &netlink.Route{Protocol: routeProtocol}, netlink.RT_FILTER_PROTOCOL|netlink.RT_FILTER_TABLE
		err := s.rtnetlink.RouteListFilteredIter(netlink.FAMILY_ALL, filter, mask, func(r netlink.Route) bool {
			own.add(r)
			return true
		})
		return own, err
	})
}

func (o *ownRoutes) add(r netlink.Route) {
	table := r.Table
	if table == unix.RT_TABLE_MAIN {
		table = 0
	}
	switch {
	case r.Type == unix.RTN_UNICAST:
		src, _ := netip.AddrFromSlice(r.Src)
		o.byLinkIndex[r.LinkIndex] = append(o.byLinkIndex[r.LinkIndex], overlay.Route{CIDR: toPrefix(*r.Dst), Src: src.Unmap(), MTU: r.MTU, Table: table})
	case r.Type == unix.RTN_UNREACHABLE && table == 0:
		o.unreachable = append(o.unreachable, toPrefix(*r.Dst))
	case r.Type == unix.RTN_UNREACHABLE:
		o.fallbacks = append(o.fallbacks, overlay.Fallback{CIDR: toPrefix(*r.Dst), Table: table})
	}
}
