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

	"github.com/kithnet/kith/internal/linux/nldump"
)

func (t *taskRunner) isPodIP(addr netip.Addr) bool {
	return slices.ContainsFunc(t.PodCIDRs, func(cidr netip.Prefix) bool { return cidr.Contains(addr) })
}

// detachPreviousPlugin frees the node's pod CIDRs for Kith, by deleting the previous CNI plugin's bridge, veths and IP
// leases. It keeps that plugin's network between nodes. The plugin recreates its bridge if it is asked to add another
// pod.
func (t *taskRunner) detachPreviousPlugin(ctx context.Context) error {
	routes, err := nldump.Routes(nil, netlink.FAMILY_ALL)
	if err != nil {
		return fmt.Errorf("list routes: %w", err)
	}
	attached := map[int]bool{} // interfaces that lead directly to this node's pods
	for _, r := range routes {
		to := routeDestination(r)
		inside := func(cidr netip.Prefix) bool { return cidr.Bits() <= to.Bits() && cidr.Contains(to.Addr()) }
		if r.LinkIndex != 0 && r.Gw == nil && slices.ContainsFunc(t.PodCIDRs, inside) {
			attached[r.LinkIndex] = true
		}
	}
	var leases []string
	for _, network := range listMatching(t.hostPath(cniStateDir, "networks"), "*") {
		for _, path := range listMatching(network, "*") {
			if addr, err := netip.ParseAddr(filepath.Base(path)); err == nil && t.isPodIP(addr) {
				leases = append(leases, path)
			}
		}
	}
	return errors.Join(
		deleteLinks(func(l netlink.Link) bool {
			a := l.Attrs()
			return !isKithLink(a.Name) && (l.Type() == "bridge" && attached[a.Index] || l.Type() == "veth" && (attached[a.Index] || attached[a.MasterIndex]))
		}),
		t.releaseAttachments(ctx, func(a cachedAttachment) bool {
			return a.NetworkName != kithNetworkName && len(a.Result.IPs) > 0 && t.isPodIP(a.Result.IPs[0].Address.Addr())
		}),
		removeFiles(leases...),
	)
}

// removePreviousPlugin removes other plugins' routes to the nodes' pod CIDRs, and flannel's devices, firewall rules and
// files.
func (t *taskRunner) removePreviousPlugin() error {
	dir := t.hostPath(t.cfg.CNI.ConfDir)
	if legacy, _ := readLimitedFile(t.hostPath("/proc/net/ip_tables_names")); strings.Contains(string(legacy), "nat") {
		t.addNote("the previous plugin's rules in iptables-legacy, if any, remain until the node reboots")
	}
	return errors.Join(
		deleteLinks(func(l netlink.Link) bool { return strings.HasPrefix(l.Attrs().Name, "flannel") }),
		deleteRoutes(func(r netlink.Route) bool {
			return r.Table == unix.RT_TABLE_MAIN && r.Protocol != kithRouteProtocol && slices.Contains(t.PodCIDRs, routeDestination(r))
		}),
		removeFlannelNetfilterRules(),
		removeFiles(slices.Concat(listMatching(dir, "*flannel*"), listMatching(dir, "*canal*"), listMatching(dir, "*kindnet*"), []string{t.hostPath("/run/flannel")})...),
	)
}
