package sim

import (
	"testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/compiletest"
)

func TestSecondaryAddressReachesARemotePod(t *testing.T) {
	floating := kithtest.Addrs("192.0.2.100")
	c := policy.Cluster{Nodes: []policy.Node{
		{Name: "n-1", PodCIDRs: kithtest.Prefixes("10.244.1.0/24"), Addresses: kithtest.Addrs("192.0.2.1"), MeshIPs: kithtest.Addrs("10.244.1.1"), SecondaryIPs: floating},
		{Name: "n-2", PodCIDRs: kithtest.Prefixes("10.244.2.0/24"), Addresses: kithtest.Addrs("192.0.2.2"), MeshIPs: kithtest.Addrs("10.244.2.1")},
	}}
	local := ForNode(compiletest.NodeInput(c, "n-1").Network, nil, compiletest.MemoryTable(compileCluster(c).Ruleset("n-1")))
	passes, droppedBy, err := local.IsDelivered(policy.Flow{Source: floating[0], Destination: kithtest.Addrs("10.244.2.7")[0], Protocol: identity.TCP, Port: 80})
	if !passes || err != nil {
		t.Errorf("got a drop by %q and the error %v, want neither", droppedBy, err)
	}
}
