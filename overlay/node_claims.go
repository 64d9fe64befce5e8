package overlay

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/overlay/claim"
)

// ClaimNodes converts nodes to the claim.Node values that [claim.Store.SetNodes] takes.
func ClaimNodes(nodes []Node) []claim.Node {
	out := make([]claim.Node, len(nodes))
	for i, n := range nodes {
		out[i] = claim.Node{Name: n.Name, UID: n.UID, SigningKey: n.SigningKey, Claim: n.Claim, KeyPinned: n.KeyPinned}
	}
	return out
}

// WithEndpointIPs returns a copy of nodes in which each node's EndpointIPs field lists the IPs at which peers reach it:
// the first endpoint IP of each family in the node's claim (its signed key and endpoint advertisement).
func WithEndpointIPs(nodes []Node, claims *claim.Store) []Node {
	out := slices.Clone(nodes)
	for i, n := range out {
		out[i].EndpointIPs = nil
		for _, ep := range claims.Endpoints(n.Name, n.UID) {
			addr := ep.Addr().Unmap()
			if !slices.ContainsFunc(out[i].EndpointIPs, func(have netip.Addr) bool { return have.Is4() == addr.Is4() }) {
				out[i].EndpointIPs = append(out[i].EndpointIPs, addr)
			}
		}
	}
	return out
}

// WithVerifiedClaims returns a copy of nodes in which the signing keys and claims (signed key advertisements) are
// replaced by the verified ones from the store. The agent caches the result for its next restart.
func WithVerifiedClaims(nodes []Node, claims *claim.Store) []Node {
	out := slices.Clone(nodes)
	for i, n := range claims.WithVerifiedClaims(ClaimNodes(nodes)) {
		out[i].SigningKey = n.SigningKey
		out[i].Claim = n.Claim
		out[i].KeyPinned = n.KeyPinned
	}
	return out
}
