package compile

import (
	"net/netip"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/policy/ruleset"
)

// Revocations describes how a Commit may have denied open connections. Pods that only start and stop cause none.
type Revocations struct {
	// Rules is true if a policy, a label or a node has changed the ruleset.
	Rules bool
	// Orphaned has the IPs of other nodes' pods that were deleted from the API server before their node released the IPs.
	Orphaned []netip.Addr
	// Replaced has the IPs that other nodes' pods have given up for new ones, even if the ruleset did not change.
	Replaced []netip.Addr
}

// revocationLog holds the revocations of the next Commit, and of the last one.
type revocationLog struct{ pending, committed Revocations }

func (l *revocationLog) commit(t ruleset.Transaction) {
	if t.Empty() {
		l.pending = Revocations{Replaced: l.pending.Replaced}
	}
	l.committed, l.pending = l.pending, Revocations{}
}

// Revocations returns the revocations of the last Commit.
func (c *Compiler) Revocations() Revocations { return c.revocations.committed }

// noteRevocations adds the pending changes to the revocations of the next Commit.
func (c *Compiler) noteRevocations(changes identity.Changes, changedPolicies int) {
	if changedPolicies > 0 || changes.Relabeled || c.network.dirty {
		c.revocations.pending.Rules = true
	}
	c.revocations.pending.Orphaned = c.appendRemote(c.revocations.pending.Orphaned, changes.Orphaned)
	c.revocations.pending.Replaced = c.appendRemote(c.revocations.pending.Replaced, changes.Replaced)
}

// appendRemote appends the IPs that are outside this node's pod CIDRs to a list.
func (c *Compiler) appendRemote(list, all []netip.Addr) []netip.Addr {
	for _, a := range all {
		if !supernet.AnyContains(c.network.current.LocalNode().PodCIDRs, a) {
			list = append(list, a)
		}
	}
	return list
}

// AttachedIPs returns the IPs of the local pods. The value tells whether a policy applies to the pod.
func (c *Compiler) AttachedIPs() map[netip.Addr]bool {
	all := make(map[netip.Addr]bool, len(c.attachments.interfacesByIP))
	for a, interfaces := range c.attachments.interfacesByIP {
		all[a] = c.attachments.byInterface[interfaces[0]].hasPolicy()
	}
	return all
}

// Released reports whether another node has recently announced that it has freed a pod IP, which is still free.
func (c *Compiler) Released(a netip.Addr) bool { return c.identities.Released(a) }
