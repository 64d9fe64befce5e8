package veth

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/containernetworking/plugins/pkg/ns"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/linux/nldump"
)

// ReadPodSide returns the state of the pod's end of an attachment's veth.
func (l *Links) ReadPodSide(a cni.Attachment) (cni.PodSide, error) {
	side := cni.PodSide{Unmanaged: true}
	err := l.withPodLink(a, func(link netlink.Link, addresses []netip.Addr) error {
		neighbors, err := nldump.Neighbors(link.Attrs().Index, netlink.FAMILY_ALL)
		if err != nil {
			return fmt.Errorf("list neighbors: %w", err)
		}
		side = cni.PodSide{Up: link.Attrs().Flags&net.FlagUp != 0}
		copy(side.MAC[:], link.Attrs().HardwareAddr)
		side.GatewayLost = slices.ContainsFunc(addresses, func(addr netip.Addr) bool {
			return !slices.ContainsFunc(neighbors, func(n netlink.Neigh) bool {
				return n.State&netlink.NUD_PERMANENT != 0 && n.IP.Equal(cni.Gateway(addr).AsSlice())
			})
		})
		links, err := nldump.Links()
		if err != nil {
			return fmt.Errorf("list interfaces: %w", err)
		}
		if i := slices.IndexFunc(links, func(other netlink.Link) bool { return isSecondaryInterface(other, link) }); i >= 0 {
			side.Secondary = links[i].Attrs().Name
		}
		side.ReplyRulesOutdated, err = replyRulesOutdated(link, addresses)
		return err
	})
	return side, err
}

// RoutesThroughSecondary reports whether the pod's main routing table sends a whole destination through a secondary
// interface. A narrower route does not count, because a destination such as 0.0.0.0/0 contains every interface's subnet.
func (l *Links) RoutesThroughSecondary(a cni.Attachment, destinations []netip.Prefix) (found bool, err error) {
	err = l.withPodLink(a, func(veth netlink.Link, _ []netip.Addr) error {
		links, err := nldump.Links()
		if err != nil {
			return err
		}
		routes, err := nldump.Routes(nil, netlink.FAMILY_ALL)
		prefixOf := func(r netlink.Route) netip.Prefix { p, _ := netip.ParsePrefix(r.Dst.String()); return p }
		slices.SortFunc(routes, func(a, b netlink.Route) int { // the preferred route first
			return cmp.Or(prefixOf(b).Bits()-prefixOf(a).Bits(), a.Priority-b.Priority)
		})
		found = slices.ContainsFunc(destinations, func(to netip.Prefix) bool {
			covers := func(r netlink.Route) bool { return prefixOf(r).Bits() <= to.Bits() && prefixOf(r).Overlaps(to) }
			i := slices.IndexFunc(routes, covers)
			return i >= 0 && slices.ContainsFunc(links, func(link netlink.Link) bool {
				return link.Attrs().Index == routes[i].LinkIndex && isSecondaryInterface(link, veth)
			})
		})
		return err
	})
	return found, err
}

// RestoreGateway restores the pod's neighbor entries and routes for its gateway. It adds the default route only if the
// route to the gateway is missing too, which shows that the interface was down. If only the default route is missing,
// the pod (a VPN client, for example) may have deleted it on purpose.
//
// It also updates the routing rules that send replies to the gateway instead of through a secondary interface.
func (l *Links) RestoreGateway(a cni.Attachment) error {
	return l.withPodLink(a, func(link netlink.Link, addresses []netip.Addr) error {
		for _, addr := range addresses {
			if err := netlink.NeighSet(permanentNeighbor(link, cni.Gateway(addr), a.HostMAC)); err != nil {
				return fmt.Errorf("set neighbor %s: %w", cni.Gateway(addr), err)
			}
			for _, route := range podRoutes(link, addr) {
				err := netlink.RouteAdd(route)
				if errors.Is(err, unix.EEXIST) {
					break
				}
				if err != nil {
					return fmt.Errorf("add route to %s: %w", route.Dst, err)
				}
			}
		}
		return syncReplyRules(link, addresses)
	})
}

// withPodLink calls do inside the pod's network namespace, passing the pod's interface and those of the attachment's
// IPs that are assigned to it. It does nothing if the pod has deleted, renamed or bridged the interface, or removed all
// its IPs.
func (l *Links) withPodLink(a cni.Attachment, do func(netlink.Link, []netip.Addr) error) error {
	host, err := netlink.LinkByName(a.HostInterface)
	if err == nil {
		err = ns.WithNetNSPath(a.Netns, func(ns.NetNS) error {
			link, err := netlink.LinkByName(a.IfName)
			if err != nil || link.Type() != "veth" || link.Attrs().ParentIndex != host.Attrs().Index || link.Attrs().MasterIndex != 0 {
				return err
			}
			addresses, err := assignedAddresses(link, a.Addresses)
			if err != nil || len(addresses) == 0 {
				return err
			}
			return do(link, addresses)
		})
	}
	if err == nil || errors.As(err, &netlink.LinkNotFoundError{}) || !l.SandboxExists(a.Netns) {
		return nil
	}
	return fmt.Errorf("interface %s in %s: %w", a.IfName, a.Netns, err)
}

func assignedAddresses(link netlink.Link, candidates []netip.Addr) ([]netip.Addr, error) {
	assigned, err := nldump.Addresses(link, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	return slices.DeleteFunc(slices.Clone(candidates), func(addr netip.Addr) bool {
		return !slices.ContainsFunc(assigned, func(got netlink.Addr) bool { return got.IP.Equal(addr.AsSlice()) })
	}), nil
}
