package host

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

func (n *taskRunner) isPodIP(addr netip.Addr) bool {
	return slices.ContainsFunc(n.PodCIDRs, func(cidr netip.Prefix) bool { return cidr.Contains(addr) })
}

// detachPreviousPlugin frees the node's pod CIDRs for Kith. The previous CNI plugin's network between nodes stays, and
// that plugin recreates its bridge if it gets another pod.
func (n *taskRunner) detachPreviousPlugin(ctx context.Context) error {
	routes, err := dumpWithRetry(func() ([]netlink.Route, error) { return netlink.RouteList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return fmt.Errorf("list routes: %w", err)
	}
	attached := map[int]bool{} // interfaces that lead directly to this node's pods
	for _, r := range routes {
		to := routeDestination(r)
		inside := func(cidr netip.Prefix) bool { return cidr.Bits() <= to.Bits() && cidr.Contains(to.Addr()) }
		if r.LinkIndex != 0 && r.Gw == nil && slices.ContainsFunc(n.PodCIDRs, inside) {
			attached[r.LinkIndex] = true
		}
	}
	var leases []string
	for _, network := range listMatching(n.hostPath(cniStateDir, "networks"), "*") {
		for _, path := range listMatching(network, "*") {
			if addr, err := netip.ParseAddr(filepath.Base(path)); err == nil && n.isPodIP(addr) {
				leases = append(leases, path)
			}
		}
	}
	return errors.Join(
		deleteLinks(func(l netlink.Link) bool {
			a := l.Attrs()
			return !isKithLink(a.Name) && (l.Type() == "bridge" && attached[a.Index] || l.Type() == "veth" && (attached[a.Index] || attached[a.MasterIndex]))
		}),
		n.releaseAttachments(ctx, func(a cachedAttachment) bool {
			return a.NetworkName != kithNetworkName && len(a.Result.IPs) > 0 && n.isPodIP(a.Result.IPs[0].Address.Addr())
		}),
		removeFiles(leases...),
	)
}

// removePreviousPlugin removes other plugins' routes to the nodes' pod CIDRs, and flannel's devices, firewall rules and
// files.
func (n *taskRunner) removePreviousPlugin() error {
	dir := n.hostPath(n.cfg.CNI.ConfDir)
	if legacy, _ := readLimitedFile(n.hostPath("/proc/net/ip_tables_names")); strings.Contains(string(legacy), "nat") {
		n.addNote("the previous plugin's rules in iptables-legacy, if any, remain until the node reboots")
	}
	return errors.Join(
		deleteLinks(func(l netlink.Link) bool { return strings.HasPrefix(l.Attrs().Name, "flannel") }),
		deleteRoutes(func(r netlink.Route) bool {
			return r.Table == unix.RT_TABLE_MAIN && r.Protocol != routeProtocol && slices.Contains(n.PodCIDRs, routeDestination(r))
		}),
		removeFlannelFirewall(),
		removeFiles(slices.Concat(listMatching(dir, "*flannel*"), listMatching(dir, "*canal*"), listMatching(dir, "*kindnet*"), []string{n.hostPath("/run/flannel")})...),
	)
}
