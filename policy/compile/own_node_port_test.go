package compile

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/kithnet/kith/policy"
)

func TestNodeIPIsKeptOnlyForPodsWhoseNodeTunnelsThatFamily(t *testing.T) {
	node := func(addresses []netip.Addr, cidr4, cidr6 string) policy.Node {
		return policy.Node{Addresses: addresses, PodCIDRs: []netip.Prefix{netip.MustParsePrefix(cidr4), netip.MustParsePrefix(cidr6)}}
	}
	network := Network{Nodes: []policy.Node{
		node(mustAddrs("172.18.0.1", "fc00::1"), "10.244.1.0/24", "fd00:1::/64"),
		node(mustAddrs("172.18.0.2"), "10.244.2.0/24", "fd00:2::/64"),            // no IPv6 address
		node(mustAddrs("192.0.2.3"), "10.244.3.0/24", "fd00:3::/64"),             // in another site
		node(mustAddrs("172.18.0.4", "fc00::4"), "10.244.4.0/24", "fd00:4::/64"), // without encryptNodes
	}}
	network.Exceptions.NodeTraffic = TunneledNodeTraffic{
		Addresses: mustAddrs("172.18.0.1", "fc00::1", "172.18.0.2", "192.0.2.3"), SameSite: mustAddrs("172.18.0.1", "fc00::1", "172.18.0.2"),
	}
	want := slices.Concat(network.Nodes[0].PodCIDRs, network.Nodes[1].PodCIDRs[:1])
	if got := network.sameSitePodCIDRs(); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
