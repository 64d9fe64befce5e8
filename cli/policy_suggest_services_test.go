package cli

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/history"
	"github.com/kithnet/kith/policy/peercidrs"
)

// tenantWithService returns the flags of a user of the namespace shop, in which the Service web has the given fields
// and an Ingress. policies holds the items of the list of NetworkPolicies.
func tenantWithService(t *testing.T, service, policies string, entries ...history.Entry) string {
	t.Helper()
	h := shopHistory()
	h.Entries = entries
	responses := tenantResponses(t, &h, time.Now())
	const web, networking = "{metadata: {namespace: shop, name: web}, spec: ", "/apis/networking.k8s.io/v1/namespaces/shop/"
	for path, list := range map[string]string{
		"/api/v1/namespaces/shop/services": "v1, kind: ServiceList, items: [" + web + "{selector: {app: web}, ports: [{port: 80, targetPort: 8080}], " + service + "}}]",
		networking + "ingresses":           "networking.k8s.io/v1, kind: IngressList, items: [" + web + "{defaultBackend: {service: {name: web, port: {number: 80}}}}}]",
		networking + "networkpolicies":     "networking.k8s.io/v1, kind: NetworkPolicyList, items: [" + policies + "]",
	} {
		text, err := yaml.YAMLToJSON([]byte("{apiVersion: " + list + "}"))
		if err != nil {
			t.Fatal(err)
		}
		responses[path] = json.RawMessage(text)
	}
	return " --kubeconfig " + fakeAPIServer(t, http.StatusForbidden, responses)
}

// forwardedEntries returns the history of outside clients that node n2 forwards to web on n1.
func forwardedEntries(clients ...string) []history.Entry {
	outside := shopHistory().Entries[5]
	node := outside
	node.Peer, node.PeerCIDRs = history.Endpoint{Kind: history.KindNode, Name: "n2"}, kithtest.Prefixes("192.0.2.12/32")
	outside.ViaNode, outside.PeerCIDRs = netip.MustParseAddr("192.0.2.12"), kithtest.Prefixes(clients...)
	return []history.Entry{outside, node}
}

func TestRuleForALoadBalancerFollowsItsService(t *testing.T) {
	const balancer, suggest = "type: LoadBalancer", "policy suggest shop --node-cidr 192.0.2.0/24"
	lan, partner := forwardedEntries("172.16.0.9/32"), forwardedEntries("198.51.100.7/32")
	user := tenantWithService(t, balancer, "", lan...)
	open := checkOutput(t, "policy suggest shop"+user, exitReady, "cidr: 0.0.0.0/0", "- 10.42.0.0/16", "# To restrict the port", "!172.16.0.9")
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, open, defaultDenySpec)+user, exitReady, "!warning", "!Rules that no")
	checkOutput(t, "policy suggest shop --pod-cidr 10.32.0.0/12"+user, exitReady, "- 10.32.0.0/12", "!10.42.0.0/16")
	checkOutput(t, suggest+tenantWithService(t, balancer, "", partner...), exitDifferent, "few clients on the internet", "# This applies only", "!cidr: 0.0.0.0/0")
	checkOutput(t, suggest+tenantWithService(t, balancer+", loadBalancerSourceRanges: [198.51.100.0/24]", "", partner...), exitReady,
		"cidr: 198.51.100.0/24", "cidr: 192.0.2.0/24", "!cidr: 0.0.0.0/0")
	checkOutput(t, suggest+tenantWithService(t, balancer, "", lan[0]), exitReady, "172.16.0.9/32", "only on a single node", "!cidr: 0.0.0.0/0")
	lan[0].ViaNode = netip.Addr{}
	checkOutput(t, suggest+tenantWithService(t, balancer+", externalTrafficPolicy: Local", "", lan...), exitReady, "172.16.0.9/32", "works only while", "!cidr: 0.0.0.0/0")
}

func TestPolicyForOnlyTheNodesIsReportedAndRepaired(t *testing.T) {
	const onlyNodes = "{podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 192.0.2.0/24}}]}]}"
	entries := forwardedEntries("172.16.0.9/32")
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, "", onlyNodes)+tenantWithService(t, "type: NodePort", "", entries[1]), exitReady,
		"warning: DependsOnReceivingNode: NetworkPolicy shop/p0")
	user := tenantWithService(t, "type: NodePort", "{metadata: {namespace: shop, name: old}, spec: "+onlyNodes+"}", entries...)
	checkOutput(t, "policy suggest shop"+user, exitDifferent, "Undecided: NetworkPolicy shop/old", "!cidr: 0.0.0.0/0")
	checkOutput(t, "policy suggest shop --denied"+user, exitReady, "cidr: 0.0.0.0/0")
}

func TestPartnersBesidePrivateClientsStayUndecided(t *testing.T) {
	e := shopHistory().Entries[5]
	e.PeerCIDRs = kithtest.Prefixes("10.1.0.9/32", "192.168.7.9/32")
	for n := range 7 {
		e.PeerCIDRs = peercidrs.Merge(append(e.PeerCIDRs, netip.MustParsePrefix(fmt.Sprintf("%d.0.2.7/32", 20+n))))
	}
	checkOutput(t, "policy suggest shop"+tenantWithService(t, "", "", e), exitDifferent, "several public networks")
}

func TestSingleConnectionGetsARuleOnlyFromAProxyToARoutedPort(t *testing.T) {
	once := func(app string, port uint16) history.Entry {
		e := shopHistory().Entries[4]
		e.Peer = history.Endpoint{Kind: history.KindWorkload, Namespace: "infra", Name: "Deployment/" + app, Labels: map[string]string{"app": app}}
		e.Port, e.PortNames = port, nil
		e.Repeated = false
		return e
	}
	checkOutput(t, "policy suggest shop"+tenantWithService(t, "", "", once("traefik", 8080), once("traefik", 22), once("debug", 8080)), exitReady,
		"app: traefik", "traefik → shop/web 22/TCP, once: only one", "debug → shop/web 8080/TCP, once: only one")
}

func TestKithsTestPodsGetNoPolicy(t *testing.T) {
	entries := shopHistory().Entries[:2]
	entries[1].Subject = history.Endpoint{Kind: history.KindWorkload, Namespace: "shop", Name: "Pod/kith-connect-*", Labels: map[string]string{"kith.network/node-task": "connect"}}
	user := tenantWithService(t, "", "", entries...)
	suggested := checkOutput(t, "policy suggest shop"+user, exitReady, "Policies: 1\n", "!kith-connect")
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, suggested, defaultDenySpec)+user, exitReady)
}

func TestClientOfAServiceGetsDNSWithoutARecordedQuery(t *testing.T) {
	pool, query := shopHistory().Entries[0], shopHistory().Entries[6]
	query.Peer = history.Endpoint{Kind: history.KindWorkload, Namespace: "kube-system", Name: "Deployment/coredns", Labels: map[string]string{"k8s-app": "kube-dns"}}
	query.Port = 53
	checkOutput(t, "policy suggest shop/web"+tenantWithService(t, "", "", pool, query), exitReady, "!kube-dns")
	pool.Services = []string{"data/db"}
	checkOutput(t, "policy suggest shop/web"+tenantWithService(t, "", "", pool, query), exitReady, "no query was recorded", "k8s-app: kube-dns")
}

func TestClusterDNSAdmitsPodsWithoutARecordedQuery(t *testing.T) {
	p := placement{2, map[string]int{"server": 1, "client": 2, "bystander": 2}, 1}
	s := placedService{kind: "type: ClusterIP", clients: []serviceClient{{}}}
	serverIsDNS := strings.NewReplacer("shop", "kube-system", "app: server", "k8s-app: kube-dns", `"app":"server"`, `"k8s-app":"kube-dns"`)
	objects, records := lintFile(t, "all.yaml", serverIsDNS.Replace(s.manifests(p))), lintFile(t, "flows.json", serverIsDNS.Replace(s.record(p, 1)))
	policies := lintFile(t, "policies.yaml", checkOutput(t, "policy suggest kube-system -f "+objects+" --flows "+records, exitReady, "no query was recorded"))
	checkOutput(t, "policy check -f "+objects+" -f "+policies+" --from kube-system/client --to kube-system/server --port 53/UDP", exitReady, "allow:")
	checkOutput(t, "policy lint -f "+objects+" -f "+policies, exitReady)
}

func TestPortWithAListOfClientsIsNotOpenedToAll(t *testing.T) {
	for _, client := range []string{"198.51.100.7/32", "172.16.0.9/32"} {
		list := "{metadata: {namespace: shop, name: old}, spec: {podSelector: {}, ingress: [{from: [{ipBlock: {cidr: " + client + "}}]}]}}"
		user := tenantWithService(t, "type: LoadBalancer", list, forwardedEntries(client)...)
		checkOutput(t, "policy suggest shop --denied --node-cidr 192.0.2.0/24"+user, exitDifferent, "shop/old limits the clients", "!cidr: 0.0.0.0/0")
	}
}

func TestRuleForAllClientsNeedsThePodRange(t *testing.T) {
	user := tenantWithService(t, "type: LoadBalancer, ipFamilies: [IPv4, IPv6]", "", forwardedEntries("172.16.0.9/32")...)
	checkOutput(t, "policy suggest shop"+user, exitDifferent, "their IPv6 range is unknown")
	checkOutput(t, "policy suggest shop --pod-cidr fd00:42::/56 --node-cidr 10.42.200.0/24"+user, exitReady, "- fd00:42::/56", "- 10.42.0.0/17")
}

func TestDryRunWarnsOfAServiceInTheFiles(t *testing.T) {
	service := lintObject("v1", "Service", "web", "spec: {type: NodePort, selector: {app: web}, ports: [{port: 8080}]}")
	file := writeShopPolicies(t, service, "{podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 192.0.2.0/24}}]}]}")
	checkOutput(t, "policy dry-run -f "+file+tenantWithService(t, "", "", forwardedEntries()[1]), exitReady, "warning: DependsOnReceivingNode")
}

func TestSingleConnectionToTheAPIServerGetsARuleUnlessItHasEnded(t *testing.T) {
	record := `{"time":"2026-03-04T09:00:00Z","node":"n1","end":"egress","verdict":"allowed","protocol":"TCP",%s"destination":{"address":"192.0.2.10","port":6443,"apiServer":true},` +
		`"source":{"address":"10.42.1.5","namespace":"shop","pod":"web-5d9f-x7"}}` + "\n"
	ended, suggest := fmt.Sprintf(record, `"answered":true,`), "policy suggest shop --kubeconfig "+startTenantCluster(t, nil)+" --flows "
	checkOutput(t, suggest+writeShopPolicies(t, ended), exitUsage, "only one connection")
	checkOutput(t, suggest+writeShopPolicies(t, ended+fmt.Sprintf(record, "")), exitReady, "peer: api-server")
}

func TestScanOfANodeDoesNotHideAConnectionToAService(t *testing.T) {
	wanted := shopHistory().Entries[0]
	wanted.Peer, wanted.Port = wanted.Subject, 8080
	scan := forwardedEntries()[1]
	scan.Direction, scan.Port = history.Egress, 0
	scan.Scan = true
	checkOutput(t, "policy suggest shop"+tenantWithService(t, "", "", wanted, scan), exitReady, "port: 8080", "!→ shop/web at many ports")
}

func TestControllersSingleConnectionGetsARuleIfItsRouteIsUnknown(t *testing.T) {
	p := placement{2, map[string]int{"server": 1, "client": 2, "bystander": 2}, 1}
	s := placedService{kind: "type: ClusterIP", clients: []serviceClient{{}}}
	once := strings.NewReplacer(`"count":5`, `"count":1`, "client", "traefik")
	objects, records := lintFile(t, "all.yaml", once.Replace(s.manifests(p))), lintFile(t, "flows.json", once.Replace(s.record(p, 1)))
	checkOutput(t, "policy suggest shop/server -f "+objects+" --flows "+records, exitReady, "app: traefik")
}
