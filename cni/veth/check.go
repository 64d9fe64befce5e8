package veth

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/containernetworking/plugins/pkg/ns"
	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/linux/nldump"
)

// differences collects descriptions of mismatches between the kernel and an attachment.
type differences []string

func (d *differences) add(format string, args ...any) { *d = append(*d, fmt.Sprintf(format, args...)) }

// Check returns an error that lists every difference between the kernel's state and what Create set up.
func (l *Links) Check(_ context.Context, a cni.Attachment) error {
	var diff differences
	var pod netlink.Link
	host := checkHost(&diff, a)
	sandbox, err := openSandbox(a.Netns)
	if err != nil {
		diff.add("sandbox: %v", err)
	} else {
		defer func() { _ = sandbox.Close() }()
		if err := sandbox.Do(func(ns.NetNS) error { pod = checkPod(&diff, a); return nil }); err != nil {
			diff.add("sandbox: %v", err)
		}
	}
	if host != nil && pod != nil {
		checkPeer(&diff, host.Attrs(), pod.Attrs(), sandbox)
	}
	if len(diff) > 0 {
		return errors.New(strings.Join(diff, "; "))
	}
	return nil
}

// checkPeer checks that the host-side and pod-side interfaces are two ends of the same veth pair. It compares the
// peer's network namespace as well as its index, because an index is unique only within a namespace.
func checkPeer(diff *differences, host, pod *netlink.LinkAttrs, sandbox ns.NetNS) {
	// The kernel gave the peer's namespace an ID when the host side was read. So if the sandbox has no ID (-1), it is
	// not the peer's namespace.
	id, err := netlink.GetNetNsIdByFd(int(sandbox.Fd()))
	if err != nil {
		diff.add("namespace ID of the sandbox: %v", err)
	} else if id < 0 || host.NetNsID != id || host.ParentIndex != pod.Index {
		diff.add("%s is not the peer of %s", pod.Name, host.Name)
	}
}

// checkHost checks the host-side veth and returns it, or nil if it does not exist.
func checkHost(diff *differences, a cni.Attachment) netlink.Link {
	link, err := netlink.LinkByName(a.HostInterface)
	if err != nil {
		diff.add("interface %s: %v", a.HostInterface, err)
		return nil
	}
	checkLink(diff, link, a.HostMAC)
	for _, addr := range a.Addresses {
		checkRoute(diff, link, hostRoute(link, addr))
		checkNeighbor(diff, link, permanentNeighbor(link, addr, a.PodMAC))
	}
	return link
}

// checkPod checks the pod-side veth and returns it, or nil if it does not exist. It must run in the pod's network
// namespace.
func checkPod(diff *differences, a cni.Attachment) netlink.Link {
	link, err := netlink.LinkByName(a.IfName)
	if err != nil {
		diff.add("interface %s in %s: %v", a.IfName, a.Netns, err)
		return nil
	}
	checkLink(diff, link, a.PodMAC)
	for _, addr := range a.Addresses {
		checkHasAddress(diff, link, addr)
		checkNeighbor(diff, link, permanentNeighbor(link, cni.Gateway(addr), a.HostMAC))
		for _, route := range podRoutes(link, addr) {
			checkRoute(diff, link, route)
		}
	}
	return link
}

func checkLink(diff *differences, link netlink.Link, mac cni.MAC) {
	attrs := link.Attrs()
	if link.Type() != "veth" {
		diff.add("interface %s is a %s, not a veth", attrs.Name, link.Type())
	}
	if attrs.Flags&net.FlagUp == 0 {
		diff.add("interface %s is down", attrs.Name)
	}
	if !bytes.Equal(attrs.HardwareAddr, mac[:]) {
		diff.add("interface %s has hardware address %s, not %s", attrs.Name, attrs.HardwareAddr, mac)
	}
}

func checkHasAddress(diff *differences, link netlink.Link, addr netip.Addr) {
	addrs, err := nldump.Addresses(link, familyOf(addr))
	if err != nil {
		diff.add("addresses of %s: %v", link.Attrs().Name, err)
		return
	}
	want := podAddress(addr).IPNet.String()
	if !slices.ContainsFunc(addrs, func(got netlink.Addr) bool { return got.IPNet.String() == want }) {
		diff.add("interface %s has no address %s", link.Attrs().Name, want)
	}
}

func checkNeighbor(diff *differences, link netlink.Link, want *netlink.Neigh) {
	neighs, err := nldump.Neighbors(link.Attrs().Index, want.Family)
	if err != nil {
		diff.add("neighbours on %s: %v", link.Attrs().Name, err)
		return
	}
	same := func(got netlink.Neigh) bool {
		return got.IP.Equal(want.IP) && got.State&netlink.NUD_PERMANENT != 0 &&
			bytes.Equal(got.HardwareAddr, want.HardwareAddr)
	}
	if !slices.ContainsFunc(neighs, same) {
		diff.add("interface %s has no permanent neighbour %s with hardware address %s",
			link.Attrs().Name, want.IP, want.HardwareAddr)
	}
}

func checkRoute(diff *differences, link netlink.Link, want *netlink.Route) {
	routes, err := nldump.Routes(link, want.Family)
	if err != nil {
		diff.add("routes on %s: %v", link.Attrs().Name, err)
		return
	}
	same := func(got netlink.Route) bool {
		return routeDestination(got.Dst) == routeDestination(want.Dst) && got.Gw.Equal(want.Gw) && got.Type <= 1
	}
	if !slices.ContainsFunc(routes, same) {
		diff.add("interface %s has no route to %s", link.Attrs().Name, routeDestination(want.Dst))
	}
}

// routeDestination formats a route's destination. It returns "default" for both of netlink's forms of a default route:
// nil and a zero-length prefix.
func routeDestination(dst *net.IPNet) string {
	if dst == nil {
		return "default"
	}
	if ones, _ := dst.Mask.Size(); ones == 0 {
		return "default"
	}
	return dst.String()
}
