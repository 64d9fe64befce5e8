package overlay

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
)

// TestGrantedCIDRSurvivesALaterGatewayOrDNSServer checks that if a gateway or DNS server appears inside a pod CIDR that
// is already granted, a problem is reported but the node keeps the CIDR. Only an API server address revokes it. A
// restarted agent reaches the same result, because its cache has the earlier grants.
func TestGrantedCIDRSurvivesALaterGatewayOrDNSServer(t *testing.T) {
	before := Grant(testBounds(), ungrantedCluster(), nil).Nodes
	for _, tt := range []struct {
		node, address, what string
		before              []Node
		want                int // how many of the node's two CIDRs are granted
	}{
		{"a", "10.244.1.9", "this node's gateway", before, 2},
		{"a", "10.244.1.9", "this node's DNS server", before, 2},
		{"b", "10.244.2.9", "this node's DNS server", before, 2},
		{"b", "10.244.2.9", "this node's DNS server", nil, 1},
		{"b", "10.244.2.9", APIServer, before, 1},
	} {
		b := testBounds()
		b.ReservedRanges = append(b.ReservedRanges, Reserve(netip.MustParseAddr(tt.address), tt.what))
		g := Grant(b, ungrantedCluster(), tt.before)
		if got := grantedTo(g, tt.node); len(got) != tt.want {
			t.Errorf("%s at %s, granted before %t: got %v, want %d CIDRs", tt.what, tt.address, tt.before != nil, got, tt.want)
		}
		if len(g.Problems) != 1 || g.Problems[0].Node != tt.node || (g.Problems[0].Kind == CIDRRefused) != (tt.want == 1) {
			t.Errorf("%s at %s: got problems %v, want one about node %s", tt.what, tt.address, g.Problems, tt.node)
		}
	}
}

func TestPodCIDRIsAcceptedWhenNodeStatusListsItsWireGuardIP(t *testing.T) {
	mesh := kithtest.Addrs("10.244.1.1")
	for _, self := range []string{"a", "b"} {
		nodes := ungrantedCluster()
		nodes[0].InternalIPs = slices.Concat(nodes[0].InternalIPs, mesh)
		g := Grant(PodCIDRBounds{Self: self}, nodes, nil)
		if got := grantedTo(g, "a"); len(got) != 2 || slices.Contains(g.Nodes[0].Addresses, mesh[0]) {
			t.Errorf("on %s: got CIDRs %v and node addresses %v, want two CIDRs and no mesh address", self, got, g.Nodes[0].Addresses)
		}
		nodes[0].InternalIPs, nodes[0].EndpointIPs = mesh, nil
		if got := grantedTo(Grant(PodCIDRBounds{Self: self}, nodes, nil), "a"); len(got) != 1 {
			t.Errorf("on %s, with the primary address in the CIDR: got %v, want one CIDR", self, got)
		}
	}
}
