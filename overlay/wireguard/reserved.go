package wireguard

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nldump"
	"github.com/kithnet/kith/overlay"
)

// resolvConf lists the node's DNS servers. The agent uses the host network, so it gets the node's version of this file.
const resolvConf = "/etc/resolv.conf"

// ReservedRanges returns the IPs that this node must reach outside the tunnel: its gateways, its DNS servers, and the
// API server's IP from KUBERNETES_SERVICE_HOST. On error it also returns the IPs that it did find.
func ReservedRanges() ([]overlay.ReservedRange, error) {
	var out []overlay.ReservedRange
	add := func(what string, all ...netip.Addr) {
		for _, addr := range all {
			out = append(out, overlay.Reserve(addr, what))
		}
	}
	gateways, err := gateways()
	add(overlay.Gateway, gateways...)
	servers, dnsErr := NameServers()
	add(overlay.DNSServer, slices.DeleteFunc(servers, isInLocalPodNetwork)...)
	if addr, err := netip.ParseAddr(os.Getenv("KUBERNETES_SERVICE_HOST")); err == nil {
		add(overlay.APIServer, addr.Unmap())
	}
	return out, errors.Join(err, dnsErr)
}

// gateways returns the next hops of this node's routes. It omits next hops that are pods, which are legitimately inside
// a pod CIDR.
func gateways() ([]netip.Addr, error) {
	routes, err := nldump.RoutePerNextHop()
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	var out []netip.Addr
	add := func(ip net.IP, linkIndex int) {
		if addr, ok := netip.AddrFromSlice(ip); ok && !slices.Contains(out, addr.Unmap()) && !isPodVeth(linkIndex) && !isMeshDevice(linkIndex) {
			out = append(out, addr.Unmap())
		}
	}
	for _, r := range routes {
		// Skip a gateway that equals the route's own network address. flannel's VXLAN backend routes pod CIDRs that
		// way, and the address is not a real router.
		if r.Dst != nil && r.Dst.IP.Equal(r.Gw) {
			continue
		}
		add(r.Gw, r.LinkIndex)
		for _, hop := range r.MultiPath {
			add(hop.Gw, hop.LinkIndex)
		}
	}
	return out, nil
}

// isInLocalPodNetwork reports whether addr is the IP of a pod of this node, or this node's mesh address.
func isInLocalPodNetwork(addr netip.Addr) bool {
	routes, err := netlink.RouteGetWithOptions(addr.AsSlice(), &netlink.RouteGetOptions{FIBMatch: true})
	return err == nil && slices.ContainsFunc(routes, func(r netlink.Route) bool {
		return r.Gw == nil && isPodVeth(r.LinkIndex) || r.Type == unix.RTN_LOCAL && isMeshDevice(r.LinkIndex)
	})
}

// isPodVeth reports whether the interface is the host end of a pod's veth pair.
func isPodVeth(index int) bool { return strings.HasPrefix(interfaceName(index), "kith-") }
func isMeshDevice(index int) bool {
	return slices.Contains([]string{"kith0", "kith1"}, interfaceName(index))
}

// interfaceName returns the name of an interface, or "" if it does not exist.
func interfaceName(index int) string {
	link, err := netlink.LinkByIndex(index)
	if err != nil {
		return ""
	}
	return link.Attrs().Name
}

// NameServers returns the DNS servers in this node's resolv.conf.
func NameServers() ([]netip.Addr, error) {
	text, err := os.ReadFile(resolvConf)
	if err != nil {
		return nil, fmt.Errorf("read DNS servers: %w", err)
	}
	return parseResolvConf(string(text)), nil
}

// parseResolvConf returns the IPs in the nameserver lines of a resolv.conf(5) file.
func parseResolvConf(text string) []netip.Addr {
	var out []netip.Addr
	for line := range strings.Lines(text) {
		words := strings.Fields(line)
		if len(words) < 2 || words[0] != "nameserver" {
			continue
		}
		if addr, err := netip.ParseAddr(words[1]); err == nil {
			out = append(out, addr.WithZone("").Unmap())
		}
	}
	return out
}
