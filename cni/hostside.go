package cni

import (
	"errors"
	"fmt"
	"net/netip"
)

// ErrNoInterface means that an attachment's host-side veth does not exist.
var ErrNoInterface = errors.New("the interface is gone")

// Sysctl is a required per-interface sysctl: net.FAMILY.conf.INTERFACE.NAME must equal Value. Family is "ipv4" or
// "ipv6".
type Sysctl struct {
	Family string
	Name   string
	Value  string
	// AltValue, if not empty, is a second acceptable value.
	AltValue string
	// Optional means that the sysctl may not exist, as on a kernel without IPv6.
	Optional bool
}

// Path returns the sysctl's path relative to /proc/sys/net.
func (s Sysctl) Path(interfaceName string) string {
	return s.Family + "/conf/" + interfaceName + "/" + s.Name
}

// HostSysctls returns the sysctls of the attachment's host-side veth, in the order in which they must be written.
//
// Source routing is disabled whatever the node's default is. IPv6 address generation and router advertisements are
// disabled even if no pod uses IPv6, because the host side must have no address. A loose rp_filter (2) is accepted
// because systemd sets it on every new interface, and it drops no pod traffic.
func (a Attachment) HostSysctls() []Sysctl {
	const v4, v6 = "ipv4", "ipv6"
	settings := []Sysctl{
		{Family: v4, Name: "forwarding", Value: "1"},
		{Family: v4, Name: "rp_filter", Value: "0", AltValue: "2"},
		{Family: v4, Name: "accept_source_route", Value: "0"},
	}
	for _, addr := range a.Addresses {
		if addr.Is6() {
			settings = append(settings,
				Sysctl{Family: v6, Name: "disable_ipv6", Value: "0"},
				Sysctl{Family: v6, Name: "forwarding", Value: "1"})
			break
		}
	}
	return append(settings,
		Sysctl{Family: v6, Name: "accept_ra", Value: "0", Optional: true},
		Sysctl{Family: v6, Name: "addr_gen_mode", Value: "1", Optional: true},
		Sysctl{Family: v6, Name: "accept_source_route", Value: "0", Optional: true})
}

// HostSide is the kernel's state of one attachment's host-side veth.
type HostSide struct {
	Up  bool
	MAC MAC
	// Sysctls maps Sysctl.Path to the sysctl's value. Sysctls that do not exist are omitted.
	Sysctls map[string]string
	// Routes is the set of IPs that have a host route (/32 or /128) through the interface.
	Routes map[netip.Addr]bool
	// Neighbors maps the IP of each permanent neighbor entry to its MAC address.
	Neighbors map[netip.Addr]MAC
}

// Drift describes how an attachment's host-side veth differs from the state that ADD created.
type Drift struct {
	Attachment Attachment
	// Gone means that the veth does not exist. It is not recreated, because an operator may have deleted it on purpose.
	Gone bool
	// Differences describes each mismatch of an existing veth.
	Differences []string
}

// FindDrift returns the attachments whose host-side veth is missing or misconfigured. hostSides is the kernel's state,
// keyed by interface name. Attachments whose ADD has not finished are skipped.
func FindDrift(attachments []Attachment, hostSides map[string]HostSide) []Drift {
	var all []Drift
	for _, a := range attachments {
		if !a.Complete {
			continue
		}
		side, exists := hostSides[a.HostInterface]
		d := Drift{Attachment: a, Gone: !exists}
		if exists {
			d.Differences = side.differences(a)
		}
		if d.Gone || len(d.Differences) > 0 {
			all = append(all, d)
		}
	}
	return all
}

func (h HostSide) differences(a Attachment) []string {
	var out []string
	add := func(format string, args ...any) { out = append(out, fmt.Sprintf(format, args...)) }
	if !h.Up {
		add("the interface is down")
	}
	if h.MAC != a.HostMAC {
		add("its hardware address is %s, not %s", h.MAC, a.HostMAC)
	}
	for _, want := range a.HostSysctls() {
		path := want.Path(a.HostInterface)
		switch actual, exists := h.Sysctls[path]; {
		case !exists && !want.Optional:
			add("net/%s is missing", path)
		case exists && actual != want.Value && (want.AltValue == "" || actual != want.AltValue):
			add("net/%s is %s, not %s", path, actual, want.Value)
		}
	}
	for _, addr := range a.Addresses {
		if !h.Routes[addr] {
			add("the route to %s is missing", addr)
		}
		if mac, exists := h.Neighbors[addr]; !exists {
			add("the permanent neighbour %s is missing", addr)
		} else if mac != a.PodMAC {
			add("the neighbour %s has hardware address %s, not %s", addr, mac, a.PodMAC)
		}
	}
	return out
}
