// Package veth creates, checks and deletes the veth pair of a cni.Attachment, with the IPs, routes and neighbor entries
// on both ends. Links implements cni.Links, in the network namespace of the process.
//
// There is no bridge and no ARP. The pod's gateway is a link-local IP with a permanent neighbor entry for the host
// side's fixed MAC address. The host has a route and a permanent neighbor entry for each pod IP. Both ends are NOARP,
// because all network namespaces share one neighbor table, and a pod must not be able to fill it.
//
// Watch reads the state of all host-side veths, and signals when one may have changed. Restore repairs one.
//
// Invariants:
//   - Everything that Create sets up belongs to the veth pair, so deleting the pair undoes all of it.
//   - Create fails if the pod already has an interface with the requested name.
//   - Delete succeeds if the pair does not exist, and deletes only veths with a Kith host-side name.
//   - Restore never creates an interface.
//
// Out of scope: packet filtering.
package veth

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/containernetworking/cni/pkg/types"
	"github.com/containernetworking/plugins/pkg/ns"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/linux/nldump"
	"github.com/kithnet/kith/internal/task"
)

// Links manages the veth pairs of this node's attachments. All of its state is in the kernel.
type Links struct {
	sysctls sysctls
}

// New returns a Links that writes sysctls under procSys, which is /proc/sys or a writable mount of it.
func New(procSys string) *Links { return &Links{sysctls: sysctls{root: procSys}} }

// Create sets up the attachment's veth pair and returns once it can carry packets. After configuring the host side, and
// before giving the pod its IPs, it calls open, in which the caller applies the pod's policies. After an error, the
// caller must call Delete to clean up.
func (l *Links) Create(ctx context.Context, a cni.Attachment, open func() error) error {
	sandbox, err := openSandbox(a.Netns)
	if err != nil {
		return err
	}
	defer func() { _ = sandbox.Close() }()
	if err := addVethPair(a, sandbox); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	link, err := netlink.LinkByName(a.HostInterface)
	if err != nil {
		return fmt.Errorf("look up %s: %w", a.HostInterface, err)
	}
	if err := l.restoreHostSide(link, a); err != nil {
		return fmt.Errorf("host side %s: %w", a.HostInterface, err)
	}
	if err := open(); err != nil {
		return fmt.Errorf("open: %w", err)
	}
	if err := sandbox.Do(func(ns.NetNS) error { return l.setUpPod(a) }); err != nil {
		return fmt.Errorf("pod side %s in %s: %w", a.IfName, a.Netns, err)
	}
	if err := pollUntil(ctx, func() (bool, error) { return isOperUp(a.HostInterface) }); err != nil {
		return fmt.Errorf("host side %s: %w", a.HostInterface, err)
	}
	err = sandbox.Do(func(ns.NetNS) error { return pollUntil(ctx, func() (bool, error) { return isPodSideReady(a) }) })
	if err != nil {
		return fmt.Errorf("pod side %s in %s: %w", a.IfName, a.Netns, err)
	}
	return nil
}

// pollUntil calls ready every millisecond until it returns true or an error. Polling is needed because the kernel
// brings a link up, and makes an IPv6 address usable, asynchronously.
func pollUntil(ctx context.Context, ready func() (bool, error)) error {
	for {
		if done, err := ready(); done || err != nil {
			return err
		}
		if !task.Sleep(ctx, time.Millisecond) {
			return fmt.Errorf("wait for the interface to come up: %w", ctx.Err())
		}
	}
}

func isOperUp(name string) (bool, error) {
	link, err := netlink.LinkByName(name)
	return err == nil && link.Attrs().OperState == netlink.OperUp, err
}

func isPodSideReady(a cni.Attachment) (bool, error) {
	for _, addr := range a.Addresses {
		routes, err := netlink.RouteGet(addr.AsSlice())
		if err != nil {
			return false, fmt.Errorf("look up the route to %s: %w", addr, err)
		}
		if len(routes) == 0 || routes[0].Type != unix.RTN_LOCAL {
			return false, nil
		}
	}
	return isOperUp(a.IfName)
}

func openSandbox(path string) (ns.NetNS, error) {
	sandbox, err := ns.GetNS(path)
	if err != nil {
		return nil, types.NewError(types.ErrInvalidNetNS, "CNI_NETNS: invalid", err.Error())
	}
	return sandbox, nil
}

func addVethPair(a cni.Attachment, sandbox ns.NetNS) error {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = a.HostInterface
	attrs.MTU = a.MTU
	attrs.HardwareAddr = a.HostMAC[:]
	pair := netlink.NewVeth(attrs)
	pair.PeerName, pair.PeerHardwareAddr = a.IfName, a.PodMAC[:]
	pair.PeerMTU, pair.PeerNamespace = uint32(a.MTU), netlink.NsFd(sandbox.Fd())
	if err := netlink.LinkAdd(pair); err != nil {
		return fmt.Errorf("add veth %s with %s in %s: %w", a.HostInterface, a.IfName, a.Netns, err)
	}
	return nil
}

func (l *Links) setUpPod(a cni.Attachment) error {
	link, err := netlink.LinkByName(a.IfName)
	if err != nil {
		return err
	}
	if err := l.sysctls.configurePodSide(a); err != nil {
		return err
	}
	if err := netlink.LinkSetARPOff(link); err != nil {
		return fmt.Errorf("turn ARP off: %w", err)
	}
	for _, addr := range a.Addresses {
		if err := netlink.AddrAdd(link, podAddress(addr)); err != nil {
			return fmt.Errorf("add address %s: %w", addr, err)
		}
	}
	if err := netlink.LinkSetUp(link); err != nil {
		return fmt.Errorf("set up: %w", err)
	}
	for _, addr := range a.Addresses {
		gw := cni.Gateway(addr)
		if err := netlink.NeighSet(permanentNeighbor(link, gw, a.HostMAC)); err != nil {
			return fmt.Errorf("set neighbour %s: %w", gw, err)
		}
		for _, route := range podRoutes(link, addr) {
			if err := netlink.RouteAdd(route); err != nil {
				return fmt.Errorf("add route to %s via %s: %w", route.Dst, gw, err)
			}
		}
	}
	return nil
}

// Delete deletes the veth pair with the given host-side name, and with it everything that Create set up.
func (l *Links) Delete(_ context.Context, hostInterface string) error {
	link, err := netlink.LinkByName(hostInterface)
	var notFound netlink.LinkNotFoundError
	if errors.As(err, &notFound) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("look up %s: %w", hostInterface, err)
	}
	if !isHostSide(link) {
		return fmt.Errorf("delete %s: not the host side of an attachment", hostInterface)
	}
	err = netlink.LinkDel(link)
	// The kernel deletes the pair together with its sandbox, possibly after the lookup above.
	if err != nil && !errors.Is(err, errNoDevice) {
		return fmt.Errorf("delete %s: %w", hostInterface, err)
	}
	return nil
}

// List returns the host-side names of all pod veths.
func (l *Links) List(context.Context) ([]string, error) {
	links, err := nldump.Links()
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	var names []string
	for _, link := range links {
		if isHostSide(link) {
			names = append(names, link.Attrs().Name)
		}
	}
	return names, nil
}

func isHostSide(link netlink.Link) bool {
	name := link.Attrs().Name
	return link.Type() == "veth" && strings.HasPrefix(name, cni.HostVethPrefix) && len(name) == len(cni.HostVethPrefix)+10
}

// SandboxExists reports whether there is a network namespace at the path. If an error prevents the check, it returns
// true.
func (l *Links) SandboxExists(netns string) bool {
	err := ns.IsNSorErr(netns)
	var notFound ns.NSPathNotExistErr
	var other ns.NSPathNotNSErr
	return !errors.As(err, &notFound) && !errors.As(err, &other)
}
