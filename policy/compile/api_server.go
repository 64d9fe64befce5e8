package compile

import (
	"net/netip"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// addAPIServerPeer adds the API server peer of r, if it has one, as rules for single IPs. ports holds the ports of r.
func (b *groupBuilder) addAPIServerPeer(r policy.Rule, ports portSpec) {
	if !r.HasAPIServerPeer() {
		return
	}
	b.dependsOnNodes = true
	network := b.compiler.network.current
	if b.chain.direction == policy.Ingress {
		b.addIPRanges(singleIPRanges(policy.Cluster{Nodes: network.Nodes, APIServer: network.APIServer}.APIServerSources()...), ports)
		return
	}
	for _, endpoint := range network.APIServer {
		if port := endpoint.Port(); r.MatchesAPIServerPort(port) {
			b.addIPRanges(singleIPRanges(endpoint.Addr()), portSpec{ranges: []portRange{{protocol: uint8(identity.TCP), first: port, last: port}}})
		}
	}
}

func singleIPRanges(addresses ...netip.Addr) keyedRanges {
	ranges := make([]addrRange, len(addresses))
	for i, a := range addresses {
		ranges[i] = addrRange{a, a}
	}
	return newKeyedRanges(ranges)
}
