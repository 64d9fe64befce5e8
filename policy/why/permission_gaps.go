package why

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// PermissionGaps describes what is missing from a Snapshot because the user lacks permission to read it.
type PermissionGaps struct {
	// MissingPermissions lists what could not be read, each entry with the missing permission.
	MissingPermissions []string
	// IncompleteIPs is true if pods, Services or nodes are missing from the snapshot. An IP that matches no known
	// object may then still be inside the cluster.
	IncompleteIPs bool
}

// mayBeUnreadable reports whether the IP of e might belong to a pod, Service or node that the user may not read. Public
// IPs are assumed to be outside the cluster.
func (g PermissionGaps) mayBeUnreadable(e endpoint) bool {
	shared := netip.MustParsePrefix("100.64.0.0/10")
	return g.IncompleteIPs && e.pod == nil && (e.node != "" || e.unassignedKind != "" || e.address.IsPrivate() || shared.Contains(e.address))
}

// WithUnreadable adds a placeholder for a pod, a workload or the API server in a namespace that the user may not read,
// so that the other endpoint's policies can still be evaluated. It returns the target that refers to the placeholder.
func (snap Snapshot) WithUnreadable(t Target) (Snapshot, Target) {
	if t.IsAPIServer() {
		return snap.withAPIService(), t.AsAPIServer()
	}
	dummies := []netip.Addr{netip.MustParseAddr("192.0.0.8"), netip.MustParseAddr("100::1")}
	snap.Pods = append(slices.Clip(snap.Pods), Pod{PodKey: identity.PodKey{Namespace: t.Namespace, Name: t.Name}, Addresses: dummies, placeholder: true})
	t.Kind = kindPod
	return snap, t
}

func (e endpoint) isPlaceholder() bool { return e.pod != nil && e.pod.placeholder }

// dependsOnHiddenPeer reports whether decision d depends on the labels, ports or IP of a pod that the user may not
// read, and so cannot be trusted.
func (c *connectionPath) dependsOnHiddenPeer(d policy.Decision, f policy.Flow) bool {
	if !c.from.isPlaceholder() && !c.to.isPlaceholder() {
		return false
	}
	isOutsideNamespace := func(p policy.Peer) bool { return !p.OwnNamespace }
	port := func(p policy.Port) bool {
		return p.Protocol == f.Protocol && (p.Name != "" || p.First <= f.Port && f.Port <= p.Last)
	}
	for _, tier := range []policy.Tier{policy.Admin, policy.NetworkPolicy, policy.Baseline} {
		for _, p := range policy.ApplicablePolicies(c.cluster, f, d.Direction, tier) {
			for _, r := range *p.RulesFor(d.Direction) {
				mayMatch := r.AllPorts || slices.ContainsFunc(r.Ports, port)
				if mayMatch && (slices.ContainsFunc(r.Peers, isOutsideNamespace) || r.AllPeers && !d.Allowed) {
					return true
				}
			}
		}
		if tier.String() == d.Tier {
			break // no peer reaches the later tiers
		}
	}
	return false
}
