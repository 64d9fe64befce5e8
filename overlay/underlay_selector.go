package overlay

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// InterfaceAddr is a local IP and the name of the interface that it is assigned to.
type InterfaceAddr struct {
	Interface string
	Addr      netip.Addr
	IsOnVPN   bool // the interface is a WireGuard or Tailscale device
}

// IsTailscaleIP reports whether addr is in the ranges from which Tailscale assigns IPs.
func IsTailscaleIP(addr netip.Addr) bool {
	return netip.MustParsePrefix("100.64.0.0/10").Contains(addr) || netip.MustParsePrefix("fd7a:115c:a1e0::/48").Contains(addr)
}

// UnderlaySelector is the configured rule that selects a node's underlay IP. An IP must match every field that is set.
type UnderlaySelector struct {
	Family    Family
	Interface string         // a regular expression for the whole name, so eth1 does not match eth10
	CIDRs     []netip.Prefix // the IP must be in one of these CIDRs
	// Reaches is the configured destination (underlay.reaches), as it appears in error messages. Sources are the source
	// IPs of the routes to that destination. If Reaches is set, the selected IP must be in Sources.
	Reaches  string
	Sources  []netip.Addr
	RouteErr error // why Sources is incomplete
}

// SourceAddresses returns the distinct source IPs of the routes to the given destinations, and the last error.
func SourceAddresses(to []netip.Addr, sourceTo func(netip.Addr) (netip.Addr, error)) (sources []netip.Addr, lastErr error) {
	for _, addr := range to {
		if own, err := sourceTo(addr); err != nil {
			lastErr = err
		} else if !slices.Contains(sources, own) {
			sources = append(sources, own)
		}
	}
	return sources, lastErr
}

// Select returns a global unicast IP from local that matches s. Among the matching IPs, it returns the first that is in
// preferred, or else the first in the family of preferred[0], or else the first. If no IP matches, the error lists the
// settings, the node's IPs and the remedy.
func (s UnderlaySelector) Select(local []InterfaceAddr, preferred []netip.Addr) (netip.Addr, error) {
	name, err := regexp.Compile("^(?:" + s.Interface + ")$")
	if err != nil {
		return netip.Addr{}, fmt.Errorf("read underlay.interface: %w", err)
	}
	local = slices.DeleteFunc(slices.Clone(local), func(p InterfaceAddr) bool { return !p.Addr.IsGlobalUnicast() })
	var matching []netip.Addr
	for _, p := range local {
		if (s.Interface == "" || name.MatchString(p.Interface)) && s.matchesAddress(p.Addr) {
			matching = append(matching, p.Addr)
		}
	}
	if len(matching) == 0 {
		return netip.Addr{}, fmt.Errorf("no address of this node matches %s: it has %s: change Kith's configuration, or assign the node a matching address",
			s, describeInterfaces(local))
	}
	for _, addr := range preferred {
		if slices.Contains(matching, addr) {
			return addr, nil
		}
	}
	same := func(addr netip.Addr) bool { return len(preferred) > 0 && addr.Is4() == preferred[0].Is4() }
	return matching[max(slices.IndexFunc(matching, same), 0)], nil
}

func (s UnderlaySelector) matchesAddress(addr netip.Addr) bool {
	return (s.Family == Auto || s.Family == FamilyOf(addr)) &&
		(len(s.CIDRs) == 0 || slices.ContainsFunc(s.CIDRs, func(cidr netip.Prefix) bool { return cidr.Contains(addr) })) &&
		(s.Reaches == "" || slices.Contains(s.Sources, addr))
}

// String describes the configuration keys that are set, with their values.
func (s UnderlaySelector) String() string {
	var parts []string
	if s.Family != Auto {
		parts = append(parts, "underlay.family "+s.Family.String())
	}
	if s.Interface != "" {
		parts = append(parts, "underlay.interface "+s.Interface)
	}
	if len(s.CIDRs) > 0 {
		parts = append(parts, fmt.Sprint("underlay.cidrs ", s.CIDRs))
	}
	if s.RouteErr != nil {
		parts = append(parts, fmt.Sprintf("underlay.reaches %s (source addresses %v: %v)", s.Reaches, s.Sources, s.RouteErr))
	} else if s.Reaches != "" {
		parts = append(parts, fmt.Sprintf("underlay.reaches %s (source addresses %v)", s.Reaches, s.Sources))
	}
	return strings.Join(parts, " and ")
}

// describeInterfaces formats the interfaces and their IPs for an error message.
func describeInterfaces(local []InterfaceAddr) string {
	var names []string
	at := map[string][]string{}
	for _, p := range local {
		if at[p.Interface] == nil {
			names = append(names, p.Interface)
		}
		at[p.Interface] = append(at[p.Interface], p.Addr.String())
	}
	for i, name := range names {
		names[i] = fmt.Sprintf("%s (%s)", name, strings.Join(at[name], ", "))
	}
	if len(names) == 0 {
		return "no routable address"
	}
	return strings.Join(names, ", ")
}
