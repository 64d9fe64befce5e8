package host

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nldump"
)

// kithRouteProtocol is the rtnetlink protocol number on all routes and routing rules that the agent creates.
const kithRouteProtocol = 75

// kithLinkPattern matches the names of the WireGuard devices and of the host ends of the pods' veths.
var kithLinkPattern = regexp.MustCompile(`^kith([01]|-[0-9a-f]{10})$`)

func isKithLink(name string) bool { return kithLinkPattern.MatchString(name) }

// cleanup removes Kith from the node, and verifies the result. loopbackBinary is the content of the image's loopback
// plugin.
func (t *taskRunner) cleanup(ctx context.Context, loopbackBinary []byte) error {
	record, err := t.loadAndExtendRecord(loopbackBinary)
	if err != nil {
		return err
	}
	for _, dir := range record.RunDirs {
		if conn, err := net.Dial("unix", t.hostPath(dir, socketName)); err == nil {
			return errors.Join(fmt.Errorf("an agent still listens in %s on this node: delete its pod first", dir), conn.Close())
		}
	}
	if err := t.updateRecord(&record); err != nil {
		return err
	}
	// Remove the conflist first, so that the runtime starts no more pods with Kith.
	errPods := errors.Join(
		removeFiles(t.findConflists(record)...),
		t.releaseAttachments(ctx, func(a cachedAttachment) bool { return a.NetworkName == kithNetworkName }),
	)
	// Remove the network even if that failed: without an agent, its routing rules can cut the node off from the others.
	if err := errors.Join(errPods, removeKithNetwork()); err != nil {
		return err // keep kith-portmap installed, because a retry needs it
	}
	if err := t.removeKithFiles(record); err != nil {
		return err
	}
	left, err := findKithNetwork()
	if err != nil {
		return err
	}
	if left = append(left, t.findKithFiles(record)...); len(left) > 0 {
		return fmt.Errorf("%s is still there after its removal: check whether an agent runs on this node", left[0])
	}
	return t.deleteRecord(record)
}

// removeKithNetwork removes the nftables table after the pods' interfaces, so that no pod is reachable without its
// policies.
func removeKithNetwork() error {
	if err := deleteLinks(func(l netlink.Link) bool { return isKithLink(l.Attrs().Name) }); err != nil {
		return err
	}
	return errors.Join(
		deleteRoutingRules(),
		deleteRoutes(func(r netlink.Route) bool { return r.Protocol == kithRouteProtocol }),
		deletePinnedNeighbors(), removeKithNetfilterRules(),
	)
}

// findKithNetwork describes Kith's interfaces, routes, routing rules and firewall rules.
func findKithNetwork() (found []string, err error) {
	links, errLinks := nldump.Links()
	for _, l := range links {
		if isKithLink(l.Attrs().Name) {
			found = append(found, "interface "+l.Attrs().Name)
		}
	}
	routes, errRoutes := allRoutes()
	for _, r := range routes {
		if r.Protocol == kithRouteProtocol {
			found = append(found, "the route to "+r.Dst.String())
		}
	}
	rules, errRules := allRoutingRules()
	for _, r := range rules {
		if r.Protocol == kithRouteProtocol {
			found = append(found, fmt.Sprint("routing rule ", r.Priority))
		}
	}
	firewall, errFirewall := findKithNetfilterRules()
	if err := errors.Join(errLinks, errRoutes, errRules, errFirewall); err != nil {
		return nil, fmt.Errorf("inspect the node's network: %w", err)
	}
	return append(found, firewall...), nil
}

// deleteMatching deletes the selected objects of a netlink dump. It ignores missing objects, because deleting one
// object can delete others.
func deleteMatching[T any](kind string, list func() ([]T, error), selected func(T) bool, del func(T) error) error {
	all, err := list()
	if err != nil {
		return fmt.Errorf("list each %s: %w", kind, err)
	}
	var failed error
	for _, object := range all {
		if !selected(object) {
			continue
		}
		if err := del(object); err != nil && !errors.Is(err, unix.ENODEV) && !errors.Is(err, unix.ESRCH) && !errors.Is(err, unix.ENOENT) {
			failed = errors.Join(failed, fmt.Errorf("delete %s %v: %w", kind, object, err))
		}
	}
	return failed
}

func deleteLinks(selected func(netlink.Link) bool) error {
	return deleteMatching("interface", nldump.Links, selected, netlink.LinkDel)
}

func allRoutes() ([]netlink.Route, error) {
	return nldump.RoutesOfAllTables(netlink.FAMILY_ALL)
}

func deleteRoutes(selected func(netlink.Route) bool) error {
	return deleteMatching("route", allRoutes, selected, func(r netlink.Route) error {
		// clear the status flags, which the kernel reports in a dump but rejects in a request
		r.Flags &= unix.RTNH_F_ONLINK
		return netlink.RouteDel(&r)
	})
}

func allRoutingRules() ([]netlink.Rule, error) { return nldump.Rules(netlink.FAMILY_ALL) }

func deleteRoutingRules() error {
	return deleteMatching("routing rule", allRoutingRules, func(r netlink.Rule) bool { return r.Protocol == kithRouteProtocol }, func(r netlink.Rule) error {
		// The kernel deletes the first rule that matches these fields. That need not be r, but it has Kith's protocol
		// number, so it is to be deleted too.
		key := netlink.NewRule()
		key.Family = r.Family
		key.Priority = r.Priority
		key.Protocol = kithRouteProtocol
		return netlink.RuleDel(key)
	})
}

// deletePinnedNeighbors deletes the dynamic neighbor entries that the agent exempted from garbage collection with
// NTF_EXT_LEARNED. The kernel resolves the neighbors again when needed. EVPN daemons use the same flag, but their
// entries are static and are kept.
func deletePinnedNeighbors() error {
	neighbors := func() ([]netlink.Neigh, error) { return nldump.Neighbors(0, netlink.FAMILY_ALL) }
	return deleteMatching("neighbor entry", neighbors, func(n netlink.Neigh) bool {
		isIP := n.Family == unix.AF_INET || n.Family == unix.AF_INET6
		return isIP && n.Flags&netlink.NTF_EXT_LEARNED != 0 && n.State&(netlink.NUD_NOARP|netlink.NUD_PERMANENT) == 0
	}, func(n netlink.Neigh) error { return netlink.NeighDel(&n) })
}

// routeDestination returns the route's destination prefix, or the zero Prefix if it has none.
func routeDestination(r netlink.Route) netip.Prefix {
	p, _ := netip.ParsePrefix(r.Dst.String())
	return p
}
