package enforce

import (
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/policy/compile"
)

// releasedCIDRs remembers the pod CIDRs of deleted Nodes. Pods and Service endpoints outlive their Node by minutes, and
// traffic to them must not be masqueraded and leave the node unencrypted. Their CIDRs therefore remain part of the
// cluster's ranges for an hour, or until a Node has them again.
type releasedCIDRs struct {
	assigned []netip.Prefix // the Nodes' pod CIDRs at the last update
	released []releasedCIDR // oldest first
}

type releasedCIDR struct {
	cidr       netip.Prefix
	releasedAt time.Time
}

const (
	releasedCIDRRetention = time.Hour
	maxReleasedCIDRs      = 4096
)

// update returns n with ReleasedCIDRs set to the retained pod CIDRs of deleted Nodes. It stops retaining a CIDR if fits
// returns false for it, for example because the CIDR turned out to conflict with another range.
func (c *releasedCIDRs) update(n compile.Network, now time.Time, fits func(netip.Prefix) bool) compile.Network {
	var assigned []netip.Prefix
	for _, node := range n.Nodes {
		assigned = append(assigned, node.PodCIDRs...)
	}
	has := prefixSet(assigned)
	for _, cidr := range c.assigned {
		if !has[cidr] {
			c.released = append(c.released, releasedCIDR{cidr, now})
		}
	}
	c.released = slices.DeleteFunc(c.released, func(g releasedCIDR) bool {
		return has[g.cidr] || now.Sub(g.releasedAt) >= releasedCIDRRetention || !fits(g.cidr)
	})
	c.released = c.released[max(0, len(c.released)-maxReleasedCIDRs):]
	c.assigned = assigned
	n.ReleasedCIDRs = nil
	for _, g := range c.released {
		n.ReleasedCIDRs = append(n.ReleasedCIDRs, g.cidr)
	}
	slices.SortFunc(n.ReleasedCIDRs, netip.Prefix.Compare)
	return n
}

// inherit retains the CIDRs that the previous agent process had retained. The nftables table does not record when they
// were released, so their retention period starts again.
func (c *releasedCIDRs) inherit(cidrs []netip.Prefix, now time.Time) {
	for _, cidr := range cidrs {
		c.released = append(c.released, releasedCIDR{cidr, now})
	}
}

func (c *releasedCIDRs) nextExpiry() (time.Time, bool) {
	if len(c.released) == 0 {
		return time.Time{}, false
	}
	return c.released[0].releasedAt.Add(releasedCIDRRetention), true
}

func prefixSet(all []netip.Prefix) map[netip.Prefix]bool {
	set := make(map[netip.Prefix]bool, len(all))
	for _, p := range all {
		set[p] = true
	}
	return set
}
