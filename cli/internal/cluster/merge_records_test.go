package cluster

import (
	"net/netip"
	"testing"

	"github.com/kithnet/kith/policy/flow"
)

func TestOnlyForwardedClientsOfRecentlyUsedPortsAreTakenFromTheHistory(t *testing.T) {
	web := func(port uint16) flow.Endpoint {
		return flow.Endpoint{Port: port, Owner: &flow.Owner{Namespace: "shop", Pod: "web-0", Workload: "StatefulSet/web"}}
	}
	node := netip.MustParseAddr("192.0.2.12")
	stored := []flow.Record{{Destination: web(80), ViaNode: node}, {Destination: web(80)}, {Destination: web(81), ViaNode: node}}
	recent := []flow.Record{{Source: flow.Endpoint{Owner: &flow.Owner{Node: "n2"}}, Destination: web(80)}, {Source: web(0), Destination: web(81)}}
	if got := forwardedClients(stored, recent); len(got) != 1 || got[0] != stored[0] {
		t.Errorf("got %v, want only %v", got, stored[0])
	}
}
