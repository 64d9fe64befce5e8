package agent

import (
	"net/netip"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/overlay"
	overlaykube "github.com/kithnet/kith/overlay/kube"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/nodefirewall"
)

func TestLostNodeIPIsGuardedButHasNoAccess(t *testing.T) {
	const manifest = `
metadata:
  name: n2
  annotations: {kith.network/node-traffic: all, kith.network/addresses: 192.0.2.1, kith.network/lost-addresses: "192.0.2.2,192.0.2.3"}
status:
  addresses: [{type: InternalIP, address: 192.0.2.2}, {type: InternalIP, address: 192.0.2.1}]`
	var peer corev1.Node
	if err := yaml.Unmarshal([]byte(manifest), &peer); err != nil {
		t.Fatal(err)
	}
	self := overlay.Node{Name: "n1", NodeTraffic: overlay.FromAllNodes}
	nodes := overlay.Grant(overlay.PodCIDRBounds{}, []overlay.Node{self, overlaykube.ToMeshNode(&peer)}, nil).Nodes
	inPolicies := compilerNetwork("n1", nodes, nil).Nodes[1]

	type treatment struct{ guarded, deniedAsNode, acceptedAsNode, passesFirewall, verified bool }
	for text, want := range map[string]treatment{
		"192.0.2.1": {true, true, true, true, true},
		"192.0.2.2": {guarded: true, deniedAsNode: true},
		"192.0.2.3": {}, // not in the status, as after a rollback
	} {
		ip := netip.MustParseAddr(text)
		var x compile.Exceptions
		addNodeTrafficExceptions(&x, overlay.Local{Name: "n1", Routing: &overlay.Routing{}}, nodes, map[netip.Addr]bool{ip: true})
		got := treatment{
			guarded:        slices.Contains(x.NodeTraffic.Addresses, ip),
			deniedAsNode:   slices.Contains(inPolicies.IPsForAction(policy.Deny), ip),
			acceptedAsNode: slices.Contains(inPolicies.IPsForAction(policy.Accept), ip),
			passesFirewall: nodefirewall.NewNetwork(self, nodes, nil, nil).Contains(ip),
			verified:       slices.Contains(nodes[1].VerifiedIPs(), ip), // exempts the IP from egress gateways
		}
		if got != want {
			t.Errorf("%s: got %+v, want %+v", ip, got, want)
		}
	}
}
