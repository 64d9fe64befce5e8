package cli

import (
	"fmt"
	"testing"
)

// The statuses that a load balancer can give its Service.
const (
	statusPending   = ""
	statusVIP       = "{ip: 203.0.113.9, ipMode: VIP}"
	statusNamedVIP  = "{ip: 203.0.113.9, hostname: lb.example.com}"
	statusProxyMode = "{ip: 203.0.113.9, ipMode: Proxy}"
	statusHostname  = "{hostname: lb.example.com}"
)

const officeRanges = "loadBalancerSourceRanges: [198.51.100.0/24]"

// balancedCluster returns two nodes, the pod shop/api on n1, and its LoadBalancer Service with further fields.
func balancedCluster(fields, status string) string {
	return nodeManifests(2) +
		lintObject("v1", "Pod", "api, labels: {app: api}", "spec: {nodeName: n1, containers: [{name: c}]}, status: {podIPs: [{ip: 10.244.1.5}]}") +
		lintObject("v1", "Service", "api", "spec: {type: LoadBalancer, selector: {app: api}, ipFamilies: [IPv4], ports: [{port: 80, targetPort: 8080}], "+
			fields+"}, status: {loadBalancer: {ingress: ["+status+"]}}")
}

// suggestForBalancedCluster returns the command for a balancedCluster whose pod has one recorded client, given as JSON
// fields.
func suggestForBalancedCluster(t *testing.T, objects, client string) string {
	t.Helper()
	record := fmt.Sprintf(`{"time":"2026-03-04T09:00:00Z","node":"n1","end":"ingress","verdict":"allowed","protocol":"TCP","count":50,"answered":true,`+
		`"source":{%s},"destination":{"address":"10.244.1.5","port":8080,"namespace":"shop","pod":"api","labels":{"app":"api"}}}`+"\n", client)
	return "policy suggest shop --ingress --node-cidr 192.168.0.0/24 -f " + lintFile(t, "all.yaml", objects) + " --flows " + lintFile(t, "flows.json", record)
}

func checkBalancedClient(t *testing.T, manifests, client string) string {
	t.Helper()
	return "policy check --to shop/api --port 8080 --from " + client + " -f " + lintFile(t, "all.yaml", manifests)
}

func TestSuggestedRuleAdmitsAProxyAfterItsIPChanges(t *testing.T) {
	for _, status := range []string{statusHostname, statusProxyMode} {
		objects := balancedCluster(officeRanges, status)
		suggested := checkOutput(t, suggestForBalancedCluster(t, objects, `"address":"172.16.0.10"`), exitReady,
			"status indicates a proxy", "Hetzner", "!set externalTrafficPolicy: Local")
		checkOutput(t, checkBalancedClient(t, objects+"---\n"+suggested, "172.16.0.77"), exitReady, "allow: ")
		checkOutput(t, "policy lint --strict -f "+lintFile(t, "all.yaml", objects+"---\n"+suggested), exitReady)
	}
}

func TestSuggestStatesItsConditionUnlessTheStatusIndicatesAProxy(t *testing.T) {
	for _, status := range []string{statusPending, statusVIP, statusNamedVIP} {
		for _, fields := range []string{"", officeRanges, "externalTrafficPolicy: Local"} {
			checkOutput(t, suggestForBalancedCluster(t, balancedCluster(fields, status), `"address":"172.16.0.10"`), exitReady,
				"# If the load balancer is a proxy", "!status indicates")
		}
	}
}

func TestSuggestReadsTheStatusOfAServiceInTheCluster(t *testing.T) {
	const service = "type: LoadBalancer, " + officeRanges + "}, status: {loadBalancer: {ingress: [" + statusHostname + "]}"
	checkOutput(t, "policy suggest shop"+tenantWithService(t, service, "", forwardedEntries("172.16.0.9/32")...), exitReady, "status indicates a proxy")
}

func TestLintAdvisesLocalOnlyWithoutAProxy(t *testing.T) {
	onlyOffice := lintAPIIngress("{from: [{ipBlock: {cidr: 198.51.100.0/24}}]}")
	lintWith := func(status string) string {
		return "policy lint -f " + lintFile(t, "all.yaml", balancedCluster("", status)+onlyOffice)
	}
	for _, status := range []string{statusHostname, statusProxyMode} {
		checkOutput(t, lintWith(status), exitReady, "restrict the clients at the load balancer", "!Policy: Local")
	}
	for _, status := range []string{statusPending, statusVIP, statusNamedVIP} {
		checkOutput(t, lintWith(status), exitReady, "Local and admit their IPs, unless the load balancer is a proxy")
	}
}

// An AWS Network Load Balancer has only a hostname, but preserves the clients' IPs.
func TestHostnameAloneCausesNoWarningOrUndecidedRule(t *testing.T) {
	objects := balancedCluster(officeRanges, statusHostname)
	nodesAndOffice := lintAPIIngress("{from: [{ipBlock: {cidr: 198.51.100.0/24}}, {ipBlock: {cidr: 192.168.0.0/24}}]}")
	checkOutput(t, "policy lint --strict -f "+lintFile(t, "all.yaml", objects+nodesAndOffice), exitReady)
	checkOutput(t, suggestForBalancedCluster(t, objects, `"address":"198.51.100.7"`), exitReady)
}
