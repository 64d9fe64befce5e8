package overlay

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// Placed is an address of this node and the interface that has it.
type Placed struct {
	Interface string
	Addr      netip.Addr
}

// Choice is which of a node's addresses carries the mesh, as the configuration names it. Each part that is there must fit.
type Choice struct {
	Family    Family
	Interface string         // a regular expression for the whole name: eth1 is not eth10
	CIDRs     []netip.Prefix // the address is in one of them
	// Reaches is what the address leads to, for people; Sources are the addresses from which the node sends there.
	Reaches string
	Sources []netip.Addr
}

// Pick returns the address that fits: the first of preferred that does, else the first there is, of the family of the first
// preferred if one is. An address that nobody can send to from another node never fits. The error names what was asked for,
// what the node has, and the fix.
func (c Choice) Pick(here []Placed, preferred []netip.Addr) (netip.Addr, error) {
	name, err := regexp.Compile("^(?:" + c.Interface + ")$")
	if err != nil {
		return netip.Addr{}, fmt.Errorf("read underlay.interface: %w", err)
	}
	here = slices.DeleteFunc(slices.Clone(here), func(p Placed) bool { return !p.Addr.IsGlobalUnicast() })
	var fit []netip.Addr
	for _, p := range here {
		if (c.Interface == "" || name.MatchString(p.Interface)) && c.fits(p.Addr) {
			fit = append(fit, p.Addr)
		}
	}
	if len(fit) == 0 {
		return netip.Addr{}, fmt.Errorf("no address of this node matches %s: it has %s: change Kith's configuration, or assign the node a matching address",
			c, describe(here))
	}
	for _, addr := range preferred {
		if slices.Contains(fit, addr) {
			return addr, nil
		}
	}
	same := func(addr netip.Addr) bool { return len(preferred) > 0 && addr.Is4() == preferred[0].Is4() }
	return fit[max(slices.IndexFunc(fit, same), 0)], nil
}

func (c Choice) fits(addr netip.Addr) bool {
	return (c.Family == Auto || c.Family == FamilyOf(addr)) &&
		(len(c.CIDRs) == 0 || slices.ContainsFunc(c.CIDRs, func(cidr netip.Prefix) bool { return cidr.Contains(addr) })) &&
		(c.Reaches == "" || slices.Contains(c.Sources, addr))
}

// String names the keys of the configuration that are set.
func (c Choice) String() string {
	var parts []string
	if c.Family != Auto {
		parts = append(parts, "underlay.family "+c.Family.String())
	}
	if c.Interface != "" {
		parts = append(parts, "underlay.interface "+c.Interface)
	}
	if len(c.CIDRs) > 0 {
		parts = append(parts, fmt.Sprint("underlay.cidrs ", c.CIDRs))
	}
	if c.Reaches != "" {
		parts = append(parts, fmt.Sprintf("underlay.reaches %s (source addresses %v)", c.Reaches, c.Sources))
	}
	return strings.Join(parts, " and ")
}

// describe lists interfaces with their addresses.
func describe(here []Placed) string {
	var names []string
	at := map[string][]string{}
	for _, p := range here {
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
