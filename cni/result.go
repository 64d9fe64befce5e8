package cni

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"
	"go4.org/netipx"
)

// Result returns the CNI result for the attachment, appended to a copy of prev if that is not nil.
func Result(a Attachment, prev *types100.Result) *types100.Result {
	r := &types100.Result{}
	if prev != nil {
		*r = *prev
	}
	r.CNIVersion = types100.ImplementedSpecVersion
	pod := len(r.Interfaces) + 1
	r.Interfaces = append(r.Interfaces[:len(r.Interfaces):len(r.Interfaces)],
		&types100.Interface{Name: a.HostInterface, Mac: a.HostMAC.String(), Mtu: a.MTU},
		&types100.Interface{Name: a.IfName, Mac: a.PodMAC.String(), Mtu: a.MTU, Sandbox: a.Netns})
	r.IPs, r.Routes = r.IPs[:len(r.IPs):len(r.IPs)], r.Routes[:len(r.Routes):len(r.Routes)]
	for _, addr := range a.Addresses {
		gw := net.IP(Gateway(addr).AsSlice())
		r.IPs = append(r.IPs, &types100.IPConfig{Interface: types100.Int(pod), Address: *netipx.PrefixIPNet(SingleIPPrefix(addr)), Gateway: gw})
		r.Routes = append(r.Routes, &types.Route{Dst: *netipx.PrefixIPNet(defaultRoute(addr)), GW: gw})
	}
	return r
}

// Gateway returns the default gateway of a pod with the given IP. It is the same for all pods of an IP family. The IPv4
// gateway is not assigned to any interface.
func Gateway(pod netip.Addr) netip.Addr {
	if pod.Is4() {
		return netip.AddrFrom4([4]byte{169, 254, 1, 1})
	}
	return netip.AddrFrom16([16]byte{0: 0xfe, 1: 0x80, 15: 1})
}

// SingleIPPrefix returns the /32 or /128 prefix of addr.
func SingleIPPrefix(addr netip.Addr) netip.Prefix { return netip.PrefixFrom(addr, addr.BitLen()) }

func defaultRoute(addr netip.Addr) netip.Prefix {
	if addr.Is4() {
		return netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	}
	return netip.PrefixFrom(netip.IPv6Unspecified(), 0)
}

// Check implements CNI CHECK. It compares the attachment's record with the request, the runtime's cached result and the
// kernel, and checks that the pod's traffic is not blocked. The error lists every mismatch.
func Check(ctx context.Context, d Deps, r Request) error {
	a, ok := d.Records.Get(r.Key)
	if !ok || !a.Complete {
		return types.NewError(types.ErrUnknownContainer, "unknown attachment", r.Key.String())
	}
	// A later plugin in the chain may have changed the pod's MAC address. CRI-O sends CHECK right after that plugin's
	// ADD, so adopt the new address now instead of reporting a mismatch.
	if d.AdoptMAC != nil && resultHasOtherMAC(r.Config.PrevResult, a) {
		if err := d.AdoptMAC(ctx, a); err != nil {
			return fmt.Errorf("check %s: %w", r.Key, err)
		}
		a, _ = d.Records.Get(r.Key)
	}
	var mismatches []string
	if a.Netns != r.Netns {
		mismatches = append(mismatches, fmt.Sprintf("CNI_NETNS is %s, the attachment's is %s", r.Netns, a.Netns))
	}
	mismatches = append(mismatches, prevResultMismatches(r.Config.PrevResult, a)...)
	if err := d.Links.Check(ctx, a); err != nil {
		mismatches = append(mismatches, err.Error())
	}
	if err := d.Gate.Check(ctx, a); err != nil {
		mismatches = append(mismatches, err.Error())
	}
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("check %s: %w", r.Key, err)
	}
	if len(mismatches) > 0 {
		return types.NewError(codeMismatch, "attachment has changed since ADD", strings.Join(mismatches, "; "))
	}
	return nil
}

func resultHasOtherMAC(prev *types100.Result, a Attachment) bool {
	return slices.ContainsFunc(prev.Interfaces, func(iface *types100.Interface) bool {
		return iface.Name == a.IfName && iface.Sandbox == a.Netns && !isExpectedMAC(iface.Mac, a)
	})
}

// isExpectedMAC reports whether mac, from a CNI result, is empty, is the pod's current MAC address, or is the address
// that ADD originally assigned.
func isExpectedMAC(mac string, a Attachment) bool {
	return mac == "" || strings.EqualFold(mac, a.PodMAC.String()) || mac == a.Key.podMAC().String()
}

// prevResultMismatches describes each of the attachment's interface, MAC address and IPs that is missing from or
// different in prev. It ignores routes and extra entries, because later plugins in the chain may have changed them.
func prevResultMismatches(prev *types100.Result, a Attachment) []string {
	var mismatches []string
	pod := -1
	for i, iface := range prev.Interfaces {
		if iface.Name == a.IfName && iface.Sandbox == a.Netns {
			pod = i
		}
	}
	if pod < 0 {
		return []string{fmt.Sprintf("prevResult has no interface %s in %s", a.IfName, a.Netns)}
	}
	if mac := prev.Interfaces[pod].Mac; !isExpectedMAC(mac, a) {
		mismatches = append(mismatches, fmt.Sprintf("prevResult has hardware address %s, the attachment's is %s", mac, a.PodMAC))
	}
	for _, addr := range a.Addresses {
		if !resultHasAddress(prev, pod, addr) {
			mismatches = append(mismatches, fmt.Sprintf("prevResult has no address %s on %s", addr, a.IfName))
		}
	}
	return mismatches
}

func resultHasAddress(prev *types100.Result, pod int, addr netip.Addr) bool {
	for _, ip := range prev.IPs {
		got, ok := netip.AddrFromSlice(ip.Address.IP)
		if ok && got.Unmap() == addr && (ip.Interface == nil || *ip.Interface == pod) {
			return true
		}
	}
	return false
}
