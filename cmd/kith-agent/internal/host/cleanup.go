package host

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/conflist"
)

// kithRouteProtocol is the rtnetlink protocol number on all routes and routing rules that the agent creates.
const kithRouteProtocol = 75

// kithLinkPattern matches the names of the WireGuard devices and of the host ends of the pods' veths.
var kithLinkPattern = regexp.MustCompile(`^kith([01]|-[0-9a-f]{10})$`)

func isKithLink(name string) bool { return kithLinkPattern.MatchString(name) }

// cleanup removes Kith from the node. loopback holds the bytes of Kith's loopback plugin binary: the node's loopback
// plugin is removed only if it is identical, which means that the agent installed it.
func (t *taskRunner) cleanup(ctx context.Context, loopback []byte) error {
	if conn, err := net.Dial("unix", t.hostPath(t.cfg.Socket())); err == nil {
		return errors.Join(errors.New("an agent is still running on this node: delete its pod first"), conn.Close())
	}
	// Remove the conflist first, so that the runtime starts no more pods with Kith. Remove the nftables table after the
	// pods' interfaces, so that no pod is reachable without its policies.
	err := errors.Join(
		removeFiles(t.hostPath(t.cfg.CNI.ConfDir, conflist.FileName)),
		t.releaseAttachments(ctx, func(a cachedAttachment) bool { return a.NetworkName == kithNetworkName }),
		deleteLinks(func(l netlink.Link) bool { return isKithLink(l.Attrs().Name) }),
	)
	if err != nil {
		return err // keep kith-portmap installed, because a retry needs it
	}
	return errors.Join(
		deleteRoutingRules(),
		deleteRoutes(func(r netlink.Route) bool { return r.Protocol == kithRouteProtocol }),
		deletePinnedNeighbors(), removeKithFirewall(), t.removeKithFiles(loopback),
	)
}

func (t *taskRunner) removeKithFiles(loopback []byte) error {
	var paths []string
	for _, name := range []string{"kith-cni", cni.Portmap, cni.Bandwidth} {
		paths = append(paths, t.hostPath(t.cfg.CNI.BinDir, name))
	}
	if installed, err := os.ReadFile(t.hostPath(t.cfg.CNI.BinDir, "loopback")); err == nil && bytes.Equal(installed, loopback) {
		paths = append(paths, t.hostPath(t.cfg.CNI.BinDir, "loopback"))
	}
	for _, path := range listMatching(t.hostPath("/run/netns"), cni.HostPrefix+"*") {
		if isKithLink(filepath.Base(path)) {
			_ = unix.Unmount(path, unix.MNT_DETACH) // if this fails, removing the path reports the error
			paths = append(paths, path)
		}
	}
	err := errors.Join(removeFiles(paths...), t.removeDirectory("runDir", t.cfg.RunDir))
	if t.KeepState {
		return err
	}
	return errors.Join(err, t.removeDirectory("stateDir", t.cfg.StateDir))
}

// removeDirectory removes dir only if its name contains "kith", because the configuration may name a directory that
// other software shares. Otherwise it adds a note for the operator, which mentions the configuration key.
func (t *taskRunner) removeDirectory(key, dir string) error {
	if !strings.Contains(filepath.Base(dir), "kith") {
		t.addNote("%s %s was kept, because other software may use it: delete Kith's files there by hand", key, dir)
		return nil
	}
	if err := removeFiles(listMatching(t.hostPath(dir), "*")...); err != nil {
		return err
	}
	// Ignore EBUSY, which means that dir is a mount point.
	if err := os.Remove(t.hostPath(dir)); err != nil && !errors.Is(err, os.ErrNotExist) && !errors.Is(err, unix.EBUSY) {
		return err
	}
	return nil
}

// dumpWithRetry repeats a netlink dump, up to ten times, while concurrent changes interrupt it.
func dumpWithRetry[T any](list func() ([]T, error)) ([]T, error) {
	all, err := list()
	for i := 0; i < 10 && errors.Is(err, netlink.ErrDumpInterrupted); i++ {
		all, err = list()
	}
	return all, err
}

// deleteMatching deletes the selected objects of a netlink dump. It ignores missing objects, because deleting one
// object can delete others.
func deleteMatching[T any](kind string, list func() ([]T, error), selected func(T) bool, del func(T) error) error {
	all, err := dumpWithRetry(list)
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
	return deleteMatching("interface", netlink.LinkList, selected, netlink.LinkDel)
}

func allRoutes() ([]netlink.Route, error) {
	return netlink.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
}

func deleteRoutes(selected func(netlink.Route) bool) error {
	return deleteMatching("route", allRoutes, selected, func(r netlink.Route) error {
		// clear the status flags, which the kernel reports in a dump but rejects in a request
		r.Flags &= unix.RTNH_F_ONLINK
		return netlink.RouteDel(&r)
	})
}

func deleteRoutingRules() error {
	rules := func() ([]netlink.Rule, error) { return netlink.RuleList(netlink.FAMILY_ALL) }
	return deleteMatching("routing rule", rules, func(r netlink.Rule) bool { return r.Protocol == kithRouteProtocol }, func(r netlink.Rule) error {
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
	neighbors := func() ([]netlink.Neigh, error) { return netlink.NeighList(0, netlink.FAMILY_ALL) }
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
