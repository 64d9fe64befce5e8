package cli

import (
	"strings"
	"testing"
)

func TestCheckDeniesAnOutsideClientOnlyIfNoNodeCanForwardIt(t *testing.T) {
	nodes := lintAPIIngress("{from: [{ipBlock: {cidr: 192.168.0.0/24}}]}")
	for _, tt := range []struct{ objects, want string }{
		{balancedCluster("", statusVIP) + nodes, "unknown: "},
		{balancedCluster("", statusVIP) + lintAPIIngress(""), "deny: "},
		{balancedCluster("externalTrafficPolicy: Local", statusVIP) + nodes, "deny: "},
		{strings.Replace(balancedCluster("", ""), "LoadBalancer", "ClusterIP", 1) + nodes, "deny: "},
	} {
		checkOutput(t, checkBalancedClient(t, tt.objects, "203.0.113.7"), exitReady, tt.want)
	}
	checkOutput(t, checkBalancedClient(t, balancedCluster("", statusVIP)+nodes, "203.0.113.7")+" -o json", exitReady, `"verdict": "unknown"`, `!"deny"`, "Service shop/api")
}

func TestCheckKnowsTheUnlistedAddressesOfANode(t *testing.T) {
	withAddress := func(node string) string {
		const annotation = ", annotations: {kith.network/secondary-addresses: 172.30.0.1}}"
		return strings.Replace(balancedCluster("", statusVIP), "{name: "+node+"}", "{name: "+node+annotation, 1) + lintAPIIngress("")
	}
	checkOutput(t, checkBalancedClient(t, withAddress("n1"), "172.30.0.1"), exitReady, "allow: ", "own node")
	checkOutput(t, checkBalancedClient(t, withAddress("n2"), "172.30.0.1"), exitReady, "deny: ")
	withoutNodes := strings.TrimPrefix(balancedCluster("", statusVIP), nodeManifests(2)) + lintAPIIngress("")
	checkOutput(t, checkBalancedClient(t, withoutNodes, "192.168.0.1"), exitReady, "unknown: ", "node n1")
}

func TestCheckReadsTheServicesOfAClusterForAnOutsideClient(t *testing.T) {
	for fields, want := range map[string]string{"": "unknown: ", "externalTrafficPolicy: Local": "deny: "} {
		objects := balancedCluster(fields, statusVIP) + lintAPIIngress("{from: [{ipBlock: {cidr: 192.168.0.0/24}}]}")
		nodes := parseLintObjects(t, nodeManifests(2))
		kubeconfig := startClusterWithoutKith(t, objects, map[string]any{
			"/api/v1/nodes": map[string]any{"apiVersion": "v1", "kind": "NodeList", "items": []any{nodes[0].Object, nodes[1].Object}},
		})
		checkOutput(t, "policy check -n shop --from 203.0.113.7 --to shop/api --port 8080 --kubeconfig "+kubeconfig, exitReady, want)
	}
}

func TestCheckDoesNotDenyAQueryThatADNSCacheMayAnswer(t *testing.T) {
	node := strings.Replace(nodeManifests(1), "n1}", "n1, annotations: {kith.network/secondary-addresses: 172.30.0.1}}", 1)
	toDNS := "{to: [" + lintNamespacePeer("kube-system") + "], ports: [{port: 53, protocol: UDP}]}"
	for _, tt := range []struct{ rule, to, want string }{
		{toDNS, "172.30.0.1 --port 53/UDP", "unknown: "},
		{toDNS, "172.30.0.1 --port 8080", "deny: "},
		{toDNS, "203.0.113.7 --port 53/UDP", "deny: "},
		{"", "172.30.0.1 --port 53/UDP", "deny: "},
	} {
		file := lintFile(t, "all.yaml", node+lintApp("web", "")+lintWebEgress(tt.rule))
		checkOutput(t, "policy check -f "+file+" --from shop/deploy/web --to "+tt.to, exitReady, tt.want)
	}
}

func TestCheckCannotKnowWhetherUnknownNodesAreAdmitted(t *testing.T) {
	file := lintFile(t, "all.yaml", lintServer()+lintBalancer("")+lintAPIIngress("{from: [{ipBlock: {cidr: 192.168.0.0/24}}]}"))
	checkOutput(t, "policy check -f "+file+" --from 203.0.113.7 --to shop/deploy/api --port 8080", exitReady, "unknown: ")
}
