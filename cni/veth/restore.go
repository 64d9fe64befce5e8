package veth

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/linux/nldump"
)

// Restore returns an attachment's host-side veth to the state that Create set up. It does not recreate a missing veth,
// but returns cni.ErrNoInterface.
func (l *Links) Restore(_ context.Context, a cni.Attachment) error {
	link, err := netlink.LinkByName(a.HostInterface)
	var notFound netlink.LinkNotFoundError
	if errors.As(err, &notFound) {
		return fmt.Errorf("restore %s: %w", a.HostInterface, cni.ErrNoInterface)
	}
	if err != nil {
		return fmt.Errorf("look up %s: %w", a.HostInterface, err)
	}
	if !isHostSide(link) {
		return fmt.Errorf("restore %s: not the host side of an attachment", a.HostInterface)
	}
	if err := l.restoreHostSide(link, a); err != nil {
		return fmt.Errorf("restore %s: %w", a.HostInterface, err)
	}
	return nil
}

// restoreHostSide applies all settings of a host-side veth. It sets routes and neighbor entries last, because the
// kernel flushes routes when a link goes down, and flushes neighbor entries when the MAC address or ARP flag changes.
func (l *Links) restoreHostSide(link netlink.Link, a cni.Attachment) error {
	if err := l.sysctls.configureHostSide(a); err != nil {
		return err
	}
	if !bytes.Equal(link.Attrs().HardwareAddr, a.HostMAC[:]) {
		if err := netlink.LinkSetHardwareAddr(link, a.HostMAC[:]); err != nil {
			return fmt.Errorf("set hardware address: %w", err)
		}
	}
	if link.Attrs().RawFlags&unix.IFF_NOARP == 0 {
		if err := netlink.LinkSetARPOff(link); err != nil {
			return fmt.Errorf("turn ARP off: %w", err)
		}
	}
	if link.Attrs().Flags&net.FlagUp == 0 {
		if err := netlink.LinkSetUp(link); err != nil {
			return fmt.Errorf("set up: %w", err)
		}
	}
	for _, addr := range a.Addresses {
		if err := netlink.NeighSet(permanentNeighbor(link, addr, a.PodMAC)); err != nil {
			return fmt.Errorf("set neighbour %s: %w", addr, err)
		}
		if err := netlink.RouteReplace(hostRoute(link, addr)); err != nil {
			return fmt.Errorf("set route to %s: %w", addr, err)
		}
	}
	return nil
}

// Forwarding reports whether the node-wide forwarding sysctls for IPv4 and IPv6 are on. Individual interfaces may
// differ.
func (l *Links) Forwarding() (ipv4, ipv6 bool, err error) {
	value4, err := l.sysctls.get("ipv4/ip_forward")
	if err != nil {
		return false, false, err
	}
	value6, err := l.sysctls.get("ipv6/conf/all/forwarding")
	if errors.Is(err, os.ErrNotExist) { // a kernel without IPv6
		return value4 != "0", false, nil
	}
	return value4 != "0", value6 != "0", err
}

// Read returns the state of all host-side veths, keyed by name. A change during the call is signaled on Changed. It
// reads a veth's sysctls again only after a notification about that veth, or after ForgetSysctls. Calls must not overlap.
func (w *Watch) Read(context.Context) (map[string]cni.HostSide, error) {
	links, err := nldump.Links()
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	sides, names := map[string]cni.HostSide{}, map[int]string{}
	links = slices.DeleteFunc(links, func(link netlink.Link) bool { return !isHostSide(link) })
	for _, link := range links {
		names[link.Attrs().Index] = link.Attrs().Name
	}
	// Store the interface indexes before reading sysctls, routes and neighbors. Notifications are filtered by these
	// indexes, so a change to a new veth during the read would otherwise be missed.
	w.namesByIndex.Store(&names)
	unchanged := w.takeUnchangedSysctls()
	for _, link := range links {
		side := readLinkState(link)
		if side.Sysctls = unchanged[link.Attrs().Index]; side.Sysctls == nil {
			side.Sysctls = w.links.sysctls.readHostSide(link.Attrs().Name)
		}
		if side.Up { // Create sets the sysctls before it sets the veth up
			w.sysctls[link.Attrs().Index] = side.Sysctls
		}
		sides[link.Attrs().Name] = side
	}
	for _, family := range []int{unix.AF_INET, unix.AF_INET6} {
		if err := w.readRoutes(family, names, sides); err != nil {
			return nil, fmt.Errorf("list routes: %w", err)
		}
		if err := readNeighbors(family, names, sides); err != nil {
			return nil, fmt.Errorf("list neighbours: %w", err)
		}
	}
	return sides, nil
}

// readLinkState returns a veth's flags and MAC address, without sysctls, routes and neighbor entries.
func readLinkState(link netlink.Link) cni.HostSide {
	h := cni.HostSide{
		Up:     link.Attrs().Flags&net.FlagUp != 0,
		Routes: map[netip.Addr]bool{}, Neighbors: map[netip.Addr]cni.MAC{},
	}
	copy(h.MAC[:], link.Attrs().HardwareAddr)
	return h
}

// readRoutes adds the host routes of each veth to sides. It filters while it reads, because the
// node may have a million other routes.
func (w *Watch) readRoutes(family int, names map[int]string, sides map[string]cni.HostSide) error {
	filter := &netlink.Route{Table: unix.RT_TABLE_MAIN, Protocol: unix.RTPROT_BOOT, Type: unix.RTN_UNICAST}
	mask := netlink.RT_FILTER_TABLE | netlink.RT_FILTER_PROTOCOL | netlink.RT_FILTER_TYPE
	routes, err := nldump.Retry(func() (ofVeths []netlink.Route, err error) {
		err = w.handle.RouteListFilteredIter(family, filter, mask, func(r netlink.Route) bool {
			if _, ours := names[r.LinkIndex]; ours && r.Dst != nil && len(r.Gw) == 0 {
				ofVeths = append(ofVeths, r)
			}
			return true
		})
		return ofVeths, err
	})
	if errors.Is(err, unix.ENOENT) { // the kernel creates the main table only with its first route
		return nil
	}
	if err != nil {
		return err
	}
	for _, r := range routes {
		if addr, ok := netip.AddrFromSlice(r.Dst.IP); ok {
			if ones, bits := r.Dst.Mask.Size(); ones == bits {
				sides[names[r.LinkIndex]].Routes[addr.Unmap()] = true
			}
		}
	}
	return nil
}

func readNeighbors(family int, names map[int]string, sides map[string]cni.HostSide) error {
	all, err := nldump.Neighbors(0, family)
	if err != nil {
		return err
	}
	for _, n := range all {
		name, ours := names[n.LinkIndex]
		addr, ok := netip.AddrFromSlice(n.IP)
		if ours && ok && n.State&netlink.NUD_PERMANENT != 0 && len(n.HardwareAddr) == len(cni.MAC{}) {
			sides[name].Neighbors[addr.Unmap()] = cni.MAC(n.HardwareAddr)
		}
	}
	return nil
}
