package overlay

import (
	"fmt"
	"net/netip"
)

// Family is the IP version of the underlay, which carries WireGuard's packets.
type Family uint8

// The underlay families. Auto selects the family of this node's first underlay IP.
const (
	Auto Family = iota
	IPv4
	IPv6
)

// ParseFamily parses the configuration value "auto", "ipv4" or "ipv6". An empty string means "auto".
func ParseFamily(s string) (Family, error) {
	switch s {
	case "", "auto":
		return Auto, nil
	case "ipv4":
		return IPv4, nil
	case "ipv6":
		return IPv6, nil
	}
	return Auto, fmt.Errorf("parse underlay family %q: want auto, ipv4 or ipv6", s)
}

func (f Family) String() string {
	switch f {
	case IPv4:
		return "ipv4"
	case IPv6:
		return "ipv6"
	}
	return "auto"
}

// FamilyOf returns the family of addr. An IPv4-mapped IPv6 address counts as IPv4.
func FamilyOf(addr netip.Addr) Family {
	if addr.Unmap().Is4() {
		return IPv4
	}
	return IPv6
}

// tunnelOverhead returns the bytes that WireGuard adds to a packet: the outer IP header, the UDP header (8), and its
// own header and authentication tag (32).
func (f Family) tunnelOverhead() int {
	if f == IPv6 {
		return 80
	}
	return 60
}

// The smallest MTUs that Kith uses for IPv4 and IPv6. The kernel disables IPv6 on a device whose MTU is below 1280.
const (
	minMTU4 = 576
	minMTU6 = 1280
)

// WireGuard pads packets to a multiple of wgPaddingMultiple bytes, but not beyond the device's MTU.
const wgPaddingMultiple = 16

// routeMTU returns the size of the largest inner packet that still fits the underlay MTU after encapsulation.
//
// WireGuard pads packets, but only up to the device's MTU. If the result is below 1280, the device's MTU may be higher
// than the result, because IPv6 needs 1280. The result is then rounded down so that a padded packet still fits. An IPv6
// route may have an MTU below 1280, and TCP honors it.
func (l Local) routeMTU(outer Family) int {
	mtu := l.UnderlayMTU - outer.tunnelOverhead()
	if mtu < minMTU6 {
		mtu -= mtu % wgPaddingMultiple
	}
	return max(mtu, minMTU4)
}

// deviceMTU returns the device MTU needed to carry packets of the inner family.
func (l Local) deviceMTU(outer, inner Family) int {
	if inner == IPv6 {
		return max(l.routeMTU(outer), minMTU6)
	}
	return l.routeMTU(outer)
}
