package cli

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/policy/history"
)

func TestEveryNameOfASharedIPGetsARule(t *testing.T) {
	h := shopHistory()
	h.Entries = h.Entries[2:3]
	h.Entries[0].OtherDomains = []string{"auth.example.com"}
	user := " --kubeconfig " + startTenantCluster(t, &h)
	checkOutput(t, "flows top -n shop --verdict allowed"+user, exitReady, "auth.example.com:443", "pay.example.com:443")
	suggested := checkOutput(t, "policy suggest shop"+user, exitReady, "- auth.example.com", "- pay.example.com")
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, suggested, defaultDenySpec)+user, exitReady, "!Rules that no")
}

func TestClientOfItsOwnNodesPortGetsRulesForAfterAMove(t *testing.T) {
	h := shopHistory()
	e := h.Entries[0]
	e.Peer, e.Port, e.NodePort = h.Entries[6].Subject, 8080, netip.MustParseAddrPort("192.0.2.11:30909")
	h.Entries = []history.Entry{e}
	user := " --kubeconfig " + startTenantCluster(t, &h)
	checkOutput(t, "policy suggest shop"+user, exitDifferent, "shop/web uses servers on nodes at 30909/TCP", "shop/backup has clients on nodes at 8080/TCP")
	betweenPods := "{podSelector: {}, ingress: [{from: [{podSelector: {}}]}], egress: [{to: [{podSelector: {}}]}]}"
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, "", betweenPods)+user, exitDifferent, "30909/TCP")
	suggested := checkOutput(t, "policy suggest shop --node-cidr 192.0.2.0/24"+user, exitReady)
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, suggested, defaultDenySpec)+user, exitReady)
}

func TestPodThatCallsItsOwnServiceGetsRulesForMoreReplicas(t *testing.T) {
	const web = `{"address":"10.42.1.5","port":8080,"namespace":"shop","pod":"web-5d9f-x7","workload":"Deployment/web","labels":{"app":"web","pod-template-hash":"5d9f"}}`
	record := `{"time":"` + time.Now().Format(time.RFC3339) + `","node":"n1","end":"egress","verdict":"allowed","protocol":"TCP","count":9,` +
		`"service":"10.96.0.7:80","source":` + web + `,"destination":` + web + "}\n"
	from := " --allow-gaps --flows " + writeShopPolicies(t, record) + " --kubeconfig " + startTenantCluster(t, nil)
	suggested := checkOutput(t, "policy suggest shop"+from, exitReady, "\n  - from:\n    - podSelector:", "\n  - to:\n    - podSelector:", "Policies: 1,",
		"# shop/web → shop/web 8080/TCP was not recorded, but follows once pods scale")
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, "", defaultDenySpec)+from, exitDifferent, "shop/web → shop/web 8080/TCP")
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, suggested, defaultDenySpec)+from, exitReady)
}

func TestExternalClientOfAServiceGetsARuleForTheNodesToo(t *testing.T) {
	h := shopHistory()
	h.Entries = h.Entries[5:6]
	h.Entries[0].ViaNode = netip.MustParseAddr("192.0.2.11")
	user := " --kubeconfig " + startTenantCluster(t, &h)
	checkOutput(t, "policy suggest shop"+user, exitDifferent, "shop/web has clients on nodes at 8080/TCP")
	clientsOnly := "{podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 198.51.100.0/24}}]}]}"
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, "", clientsOnly)+user, exitDifferent, "node 192.0.2.11 → shop/web 8080/TCP")
}

func TestWorkloadThatIsOlderThanItsHistoryIsAGapForEgress(t *testing.T) {
	h := shopHistory()
	user := " --kubeconfig " + startTenantClusterWithPodFrom(t, &h, h.Since.Add(-time.Hour))
	const gap = "no pod of Deployment/web has started since recording began"
	suggested := checkOutput(t, "policy suggest shop"+user, exitDifferent, gap)
	checkOutput(t, "policy suggest shop --ingress"+user, exitDifferent, gap)
	checkOutput(t, "policy suggest shop --by namespace --ingress"+user, exitReady, "Minor gaps:\n  shop: "+gap)
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, suggested, defaultDenySpec)+user, exitUsage, "incomplete: shop: "+gap)
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, "", "{podSelector: {}, ingress: [{}]}")+user, exitReady, "Minor gaps:\n  shop: "+gap)
}

func TestInconsistentFlowRecordsDoNotCrashTheDryRun(t *testing.T) {
	const pod, external = `"address":"10.42.1.5","namespace":"shop","pod":"web"`, `"address":"198.51.100.1"`
	policies, user := writeShopPolicies(t, "", defaultDenySpec), " --kubeconfig "+startTenantCluster(t, nil)
	for _, fields := range []string{
		`"service":"10.96.0.7:80","source":{` + pod + `},"destination":{"address":"10.42.1.5"}`,
		`"viaNodePort":true,"source":{` + pod + `},"destination":{"address":"10.42.1.6","namespace":"shop","pod":"db"}`,
		`"source":{` + external + `},"destination":{"address":"203.0.113.7","aliases":"a.example.com"}`,
		`"source":{` + external + `},"destination":{"address":"203.0.113.7","domain":"a.example.com"}`,
	} {
		record := `{"time":"2026-03-04T09:00:00Z","node":"n1","end":"egress","verdict":"allowed","protocol":"TCP",` + fields + "}"
		_, stdout, stderr := runKith(t, strings.Fields("policy dry-run -f "+policies+" --flows "+writeShopPolicies(t, record)+user)...)
		if !strings.Contains(stdout, "Source: the file") || strings.Contains(stdout, "invalid IP") {
			t.Errorf("%s: got no valid report:\n%s%s", fields, stdout, stderr)
		}
	}
}

func TestShortPeriodWithoutAStartIsReported(t *testing.T) {
	h := shopHistory()
	for i := range h.Entries {
		h.Entries[i].LastSeen = time.Now()
	}
	user := " --kubeconfig " + startTenantClusterWithPodFrom(t, &h, time.Now().Add(-24*time.Hour))
	const gap = "no pod of Deployment/web has started in this period"
	checkOutput(t, "policy suggest shop --since 1h"+user, exitReady, gap)
	checkOutput(t, "policy suggest shop --since 48h"+user, exitReady, "!"+gap)
}
