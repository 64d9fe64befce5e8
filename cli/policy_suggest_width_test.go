package cli

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

const (
	lanClient, otherLANHost           = "172.16.0.9", "172.16.99.9"
	balancedServer, balancedBystander = "10.244.1.10", "10.244.1.12"
)

// balancerManifests returns a cluster whose pods all run on the first node, and a LoadBalancer Service for the pod
// server.
func balancerManifests(nodes int) string {
	return placedService{kind: "type: LoadBalancer"}.manifests(placement{nodes, map[string]int{"server": 1, "client": 1, "bystander": 1}, 1})
}

// lanRecord returns the record of connections from lanClient to the pod server. It names no forwarding node.
func lanRecord(port int) string {
	return fmt.Sprintf(`{"time":"2026-03-04T09:00:00Z","node":"n1","end":"ingress","verdict":"allowed","protocol":"TCP","count":5,`+
		`"source":{"address":%q},"destination":{"address":%q,"port":%d,"namespace":"shop","pod":"server"}}`+"\n", lanClient, balancedServer, port)
}

// suggestForServer returns the policies that suggest writes for the pod server, even if they are undecided.
func suggestForServer(t *testing.T, objects, records string, texts ...string) string {
	t.Helper()
	files := " -f " + lintFile(t, "all.yaml", objects) + " --flows " + lintFile(t, "flows.json", records)
	return checkOutput(t, "policy suggest shop/server --ingress --allow-gaps"+files, exitReady, texts...)
}

// checkAdmitted reads policies as the API server does, and checks which IP:port pairs they admit to the pod server.
func checkAdmitted(t *testing.T, objects, policies string, want map[string]bool) {
	t.Helper()
	found, err := manifest.Read(manifest.Source{Paths: []string{"-"}, Stdin: strings.NewReader(objects + "---\n" + policies)})
	if err != nil {
		t.Fatal(err)
	}
	for text, wantAdmitted := range want {
		c := netip.MustParseAddrPort(text)
		f := policy.Flow{Source: c.Addr(), Destination: netip.MustParseAddr(balancedServer), Protocol: identity.TCP, Port: c.Port()}
		if got := policy.Decide(found.Cluster, f).Allowed; got != wantAdmitted {
			t.Errorf("%s at port %d: got admitted=%t, want %t\n%s", c.Addr(), c.Port(), got, wantAdmitted, policies)
		}
	}
}

// Without the Nodes, the rule for the nodes that forward the clients has no peer to name.
func TestSuggestWritesNoRuleWithoutPeers(t *testing.T) {
	policies := suggestForServer(t, balancerManifests(0), lanRecord(8080))
	checkAdmitted(t, balancerManifests(1), policies, map[string]bool{
		lanClient + ":8080": true, otherLANHost + ":8080": false, balancedBystander + ":8080": false,
	})
}

func TestSuggestOpensOnlyAServicesOwnPortsToAllClients(t *testing.T) {
	var ports, records string
	want := map[string]bool{}
	for port := 9000; port < 9040; port += 2 {
		ports += fmt.Sprintf("{name: p%d, port: %[1]d}, ", port)
		records += lanRecord(port)
		want[fmt.Sprint(otherLANHost, ":", port)] = true
		want[fmt.Sprint(otherLANHost, ":", port+1)] = false
	}
	objects := balancerManifests(2) + lintObject("v1", "Service", "many", "spec: {type: LoadBalancer, selector: {app: server}, ports: ["+ports+"]}")
	checkAdmitted(t, objects, suggestForServer(t, objects, records), want)
}

// No other node forwards the clients of a single node, so its rule can name them and needs no node IP.
func TestSuggestRestrictsAServicesClientsOnASingleNode(t *testing.T) {
	policies := suggestForServer(t, balancerManifests(1), lanRecord(8080),
		"only on a single node", "!192.168.0.1", "!Undecided", "!NetworkPolicy shop/server")
	checkAdmitted(t, balancerManifests(1), policies, map[string]bool{lanClient + ":8080": true, otherLANHost + ":8080": false})
}
