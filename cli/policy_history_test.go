package cli

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/policy/history"
)

// shopHistory returns a week of the namespace shop, verified until a minute ago.
func shopHistory() history.History {
	now := time.Now().UTC().Truncate(time.Second)
	workload := func(namespace, name, app string, omitted ...string) history.Endpoint {
		return history.Endpoint{Kind: history.KindWorkload, Namespace: namespace, Name: name, Labels: map[string]string{"app": app}, OmittedLabels: omitted}
	}
	web := workload("shop", "Deployment/web", "web", "pod-template-hash", "version")
	backup := history.Endpoint{Kind: history.KindWorkload, Namespace: "shop", Name: "CronJob/backup", OmittedLabels: []string{"batch.kubernetes.io/job-name"}}
	db := workload("data", "StatefulSet/db", "db")
	h := history.History{
		Since: now.Add(-7 * 24 * time.Hour), CompleteUntil: now.Add(-time.Minute), NextCheck: now.Add(time.Hour),
		Namespaces: map[string]history.Namespace{"monitoring": {Labels: map[string]string{"team": "platform"}, ObservedAt: now}},
	}
	add := func(subject history.Endpoint, d history.Direction, peer history.Endpoint, port uint16, cidrs ...string) *history.Entry {
		e := history.Entry{
			Subject: subject, Peer: peer, Direction: d, Protocol: "TCP", Port: port, Verdict: history.Allowed, Answered: true, Repeated: true,
			FirstSeen: now.Add(-72 * time.Hour), LastSeen: now.Add(-48 * time.Hour),
		}
		for _, cidr := range cidrs {
			e.PeerCIDRs = append(e.PeerCIDRs, netip.MustParsePrefix(cidr))
		}
		h.Entries = append(h.Entries, e)
		return &h.Entries[len(h.Entries)-1]
	}
	pool := add(web, history.Egress, db, 5432)
	pool.Repeated, pool.LongLived = false, true
	add(web, history.Egress, history.Endpoint{Kind: history.KindAPIServer}, 6443, "192.0.2.10/32")
	add(web, history.Egress, history.Endpoint{Kind: history.KindDomain, Name: "pay.example.com"}, 443, "203.0.113.7/32", "2001:db8::7/128")
	// This connection has no domain, because it was recorded before the pod's DNS responses were inspected.
	add(web, history.Egress, history.Endpoint{Kind: history.KindExternal, Name: "203.0.113.7"}, 443, "203.0.113.7/32")
	add(web, history.Ingress, workload("monitoring", "StatefulSet/prometheus", "prometheus"), 9090).PortNames = []string{"metrics"}
	add(web, history.Ingress, history.Endpoint{Kind: history.KindExternal, Name: history.Wildcard}, 8080, "198.51.100.0/24")
	add(backup, history.Egress, db, 5432).Repeated = false
	add(web, history.Ingress, workload("den", "Pod/thief", "thief"), 22).Verdict = history.Denied
	scan := add(web, history.Ingress, workload("den", "Pod/thief", "thief"), 0)
	scan.Scan, scan.Answered, scan.Unanswered = true, false, true
	return h
}

// startTenantCluster returns the kubeconfig of a user who may read only the namespace shop. The namespace has no
// traffic history if h is nil.
func startTenantCluster(t *testing.T, h *history.History) string {
	t.Helper()
	return startTenantClusterWithPodFrom(t, h, time.Now())
}

func startTenantClusterWithPodFrom(t *testing.T, h *history.History, created time.Time) string {
	t.Helper()
	return fakeAPIServer(t, http.StatusForbidden, tenantResponses(t, h, created))
}

// tenantResponses returns what the user of the namespace shop may read, by URL path.
func tenantResponses(t *testing.T, h *history.History, created time.Time) map[string]any {
	t.Helper()
	const group = "policy.networking.k8s.io"
	responses := map[string]any{
		"/apis/" + group:              json.RawMessage(`{"kind": "APIGroup", "apiVersion": "v1", "versions": [{"groupVersion": "` + group + `/v1beta1", "version": "v1beta1"}]}`),
		"/apis/" + group + "/v1beta1": json.RawMessage(`{"kind": "APIResourceList", "apiVersion": "v1", "resources": [{"name": "clusternetworkpolicies"}]}`),
		"/api/v1/namespaces/shop":     json.RawMessage(`{"kind": "Namespace", "apiVersion": "v1", "metadata": {"name": "shop"}}`),
		"/api/v1/namespaces/shop/pods": json.RawMessage(`{"kind": "PodList", "apiVersion": "v1", "items": [{
			"metadata": {"namespace": "shop", "name": "web-5d9f-x7", "creationTimestamp": "` + created.Format(time.RFC3339) + `",
				"labels": {"app": "web", "version": "v2", "pod-template-hash": "5d9f"}},
			"spec": {"nodeName": "n1", "containers": [{"name": "web", "ports": [{"name": "metrics", "containerPort": 9090}]}]},
			"status": {"podIP": "10.42.1.5", "hostIP": "192.0.2.11"}}]}`),
		"/apis/networking.k8s.io/v1/namespaces/shop/networkpolicies": json.RawMessage(`{"kind": "NetworkPolicyList", "apiVersion": "networking.k8s.io/v1", "items": []}`),
	}
	if h != nil {
		object, err := history.Encode(*h, json.RawMessage(`{"namespace": "shop", "name": "kith"}`))
		if err != nil {
			t.Fatal(err)
		}
		responses[history.Path("shop")] = json.RawMessage(object)
	}
	return responses
}

// writeShopPolicies writes a manifest, followed by a NetworkPolicy of shop for each spec, and returns the file's path.
func writeShopPolicies(t *testing.T, manifest string, specs ...string) string {
	t.Helper()
	for i, spec := range specs {
		manifest += "\n---\napiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {namespace: shop, name: p" + string(rune('0'+i)) + "}\nspec: " + spec
	}
	file := filepath.Join(t.TempDir(), "policies.yaml")
	if err := os.WriteFile(file, []byte(manifest), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

const defaultDenySpec = "{podSelector: {}, policyTypes: [Ingress, Egress]}"

// checkOutput runs kith, and checks its exit code and combined output. A text that starts with ! must not appear.
func checkOutput(t *testing.T, args string, wantCode int, texts ...string) (stdout string) {
	t.Helper()
	code, stdout, stderr := runKith(t, strings.Fields(args)...)
	for _, text := range texts {
		text, isUnwanted := strings.CutPrefix(text, "!")
		if containsText(stdout+stderr, text) == isUnwanted {
			t.Errorf("%s: contains %q: got %t, want %t\n%s%s", args, text, isUnwanted, !isUnwanted, stdout, stderr)
		}
	}
	if code != wantCode {
		t.Errorf("%s: got exit code %d, want %d\n%s%s", args, code, wantCode, stdout, stderr)
	}
	return stdout
}

// TestNamespaceUserGetsSuggestionThatPassesDryRun checks `suggest` and `dry-run` with nothing but a traffic history and
// read access to its namespace.
func TestNamespaceUserGetsSuggestionThatPassesDryRun(t *testing.T) {
	user := " --kubeconfig " + startTenantCluster(t, new(shopHistory()))
	suggested := checkOutput(t, "policy suggest shop"+user, exitReady,
		"Source: the traffic history, covering 6 days", "Not checked, for lack of permission: ClusterNetworkPolicies",
		"den/thief → shop/web 22/TCP, 2 times: it was denied", "this looks like a port scan", "!only one connection", "!203.0.113.7")
	checkGolden(t, "testdata/suggest/history.golden", []byte(suggested))
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, suggested, defaultDenySpec)+user, exitReady,
		"No recorded connection is affected.", "covering 6 days", "NetworkPolicies in other namespaces", "!Rules that no", "!All changes")
	checkOutput(t, "policy suggest shop/web --addresses"+user, exitReady, "203.0.113.7/32", "2001:db8::7/128", "192.0.2.10/32", "!kith.network/")
}

func TestClientThatOutlivesItsDNSAnswerNeedsAnIPRule(t *testing.T) {
	h := shopHistory()
	byName := checkOutput(t, "policy suggest shop --kubeconfig "+startTenantCluster(t, &h), exitReady, "!203.0.113.7")
	late := h.Entries[2]
	late.DomainExpired = true
	h.Entries = append(h.Entries, late)
	user := " --kubeconfig " + startTenantCluster(t, &h)
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, byName, defaultDenySpec)+user, exitDifferent, "pay.example.com (after the DNS answer expired) 443/TCP")
	suggested := checkOutput(t, "policy suggest shop"+user, exitReady, "203.0.113.7/32", "kith.network/domain: pay.example.com", "DNS answer for pay.example.com has expired")
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, suggested, defaultDenySpec)+user, exitReady, "No recorded connection is affected.")
}

func TestOnlyWorkingConnectionOfUnknownPodMakesDryRunInconclusive(t *testing.T) {
	policies := writeShopPolicies(t, "", "{podSelector: {}, ingress: [{}]}")
	for _, tt := range []struct {
		verdict  history.Verdict
		answered bool
		want     int
	}{{history.Denied, false, exitReady}, {history.Allowed, false, exitReady}, {history.Allowed, true, exitUsage}} {
		h := shopHistory()
		e := h.Entries[4]
		e.Peer, e.Verdict = history.Endpoint{Kind: history.KindUnknown}, tt.verdict
		e.Answered, e.Unanswered = tt.answered, !tt.answered
		h.Entries = append(h.Entries[:1], e)
		checkOutput(t, "policy dry-run -f "+policies+" --kubeconfig "+startTenantCluster(t, &h), tt.want)
	}
}

func TestDomainThatAFormerPolicyDeniedHasAKnownEffect(t *testing.T) {
	h := shopHistory()
	h.Entries = h.Entries[2:3]
	h.Entries[0].Verdict = history.Denied
	policies := writeShopPolicies(t, "", "{podSelector: {}, egress: [{to: [{podSelector: {matchLabels: {kith.network/domain: example.org}}}]}]}")
	checkOutput(t, "policy dry-run -f "+policies+" --kubeconfig "+startTenantCluster(t, &h), exitReady, "!Effect unknown")
}

func TestDryRunEvaluatesSummarizedConnections(t *testing.T) {
	user := " --kubeconfig " + startTenantCluster(t, new(shopHistory()))
	const ingress, external = "{podSelector: {}, ingress: [", "{from: [{ipBlock: {cidr: 198.51.0.0/16}}]}"
	const monitoring = "{from: [{namespaceSelector: {matchLabels: {team: platform}}}], ports: [{port: metrics}]}"
	for _, tt := range []struct {
		name, spec string
		code       int
		want       []string
	}{
		{"default deny", defaultDenySpec, exitDifferent, []string{
			"shop/web → data/db 5432/TCP: once, long-lived", "shop/backup → data/db", "shop/web → API server 6443/TCP: repeatedly",
			"shop/web → pay.example.com 443/TCP", "external hosts → shop/web 8080/TCP", "!den/thief", "!203.0.113.7",
		}},
		{"namespace labels and port name", ingress + external + "," + monitoring + "]}", exitReady, []string{"!Rules that no"}},
		{"unused rule", ingress + external + "," + monitoring + ", {from: [{podSelector: {matchLabels: {app: old}}}], ports: [{port: 81}]}]}", exitReady,
			[]string{"Rules that no recorded connection used:\n  ingress rule 2 of shop/p0: from pods app=old on 81/TCP\n"}},
		{"rule for the pod's own node", ingress + external + "," + monitoring + ", {from: [{ipBlock: {cidr: 192.0.2.11/32}}]}]}", exitReady, []string{"!Rules that no"}},
		{"omitted label", "{podSelector: {matchLabels: {version: v1}}, policyTypes: [Ingress]}", exitUsage,
			[]string{"Effect unknown:", "monitoring/prometheus → shop/web", "that the traffic history omits", "!Would be denied"}},
		{"omitted label that does not matter", "{podSelector: {matchLabels: {version: v1}}, ingress: [{}]}", exitReady, nil},
		{"part of a merged CIDR", ingress + monitoring + ", {from: [{ipBlock: {cidr: 198.51.100.0/25}}]}]}", exitUsage, []string{"Effect unknown:\n  external hosts"}},
		{"part of the pod network", ingress + external + ", {from: [{ipBlock: {cidr: 10.42.3.0/24}}]}]}", exitUsage, []string{"Effect unknown:", "monitoring/prometheus", "!Would be denied"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, "", tt.spec)+user, tt.code, tt.want...)
		})
	}
}

func TestDryRunListsNoUnusedRuleOfAPolicyByNamespace(t *testing.T) {
	const (
		spec     = `"spec": {"podSelector": {}, "ingress": [{}, {"from": [{"podSelector": {"matchLabels": {"app": "operator"}}}]}]}`
		marked   = `{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"namespace": "shop", "name": "all", "labels": {"kith.network/suggested-by": "namespace"}}, ` + spec + "}"
		unmarked = `{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"namespace": "shop", "name": "all"}, ` + spec + "}"
		unused   = "ingress rule 1 of shop/all"
	)
	for _, tt := range []struct{ name, live, applied, want string }{
		{"new", "", marked, "!" + unused},
		{"in the cluster", marked, "", "!" + unused},
		{"gains the label", unmarked, marked, "!" + unused},
		{"loses the label", marked, unmarked, unused},
	} {
		t.Run(tt.name, func(t *testing.T) {
			responses := tenantResponses(t, new(shopHistory()), time.Now())
			responses["/apis/networking.k8s.io/v1/namespaces/shop/networkpolicies"] = json.RawMessage(`{"kind": "NetworkPolicyList", "apiVersion": "networking.k8s.io/v1", "items": [` + tt.live + "]}")
			file := writeShopPolicies(t, tt.applied, "{podSelector: {}, ingress: [{from: [{podSelector: {matchLabels: {app: old}}}]}]}")
			checkOutput(t, "policy dry-run -f "+file+" --kubeconfig "+fakeAPIServer(t, http.StatusForbidden, responses), exitReady, tt.want, "ingress rule 0 of shop/p0")
		})
	}
}

// TestGapsInHistoryDecideExitCodes checks that only a history without significant gaps gives exit code 0.
func TestGapsInHistoryDecideExitCodes(t *testing.T) {
	allowAll := writeShopPolicies(t, "", "{podSelector: {}, ingress: [{}]}")
	withGap := func(cause history.Cause, length time.Duration) func(*history.History) {
		return func(h *history.History) {
			h.Gaps = []history.Gap{{Node: "n1", Cause: cause, From: h.Since.Add(time.Hour), Until: h.Since.Add(time.Hour + length)}}
		}
	}
	for _, tt := range []struct {
		name     string
		change   func(*history.History)
		flags    string
		complete bool
		want     string
	}{
		{"restart", withGap(history.CauseAgentDown, 9*time.Second), "", true, "Minor gaps:\n  shop on n1, for 9 s from"},
		{"many restarts", func(h *history.History) {
			for i := range 2 * history.MaxGaps {
				from := h.Since.Add(time.Duration(i) * time.Hour)
				h.Gaps = history.MergeGaps(h.Gaps, []history.Gap{{Node: "n1", Cause: history.CauseAgentDown, From: from, Until: from.Add(9 * time.Second)}})
			}
		}, "", true, "!incomplete"},
		{"slow rollout", func(h *history.History) {
			h.Gaps = []history.Gap{{Node: "n1", Cause: history.CauseAgentDown, From: h.Since.Add(-time.Hour), Until: h.Since.Add(5 * time.Minute)}}
		}, "", true, "!on n1"},
		{"reboot", withGap(history.CauseAgentCrashed, 35*time.Second), "", false, "Flow records are incomplete: shop on n1, for 35 s"},
		{"long downtime", withGap(history.CauseAgentDown, 3*time.Hour), "", false, "Flow records are incomplete: shop on n1, for 3 hours"},
		{"sampling", withGap(history.CauseEventsLost, time.Second), "", false, "sampled or lost"},
		{"accepted", withGap(history.CauseEventsLost, time.Second), " --allow-gaps", true, "sampled or lost"},
		{"before the period", withGap(history.CauseEventsLost, time.Second), " --since 100h", true, "!sampled or lost"},
		{"lost denials", withGap(history.CauseDenialsLost, time.Hour), "", true, "!incomplete"},
		{"dead node", withGap(history.CauseNotReporting, 7*24*time.Hour), "", false, "shop on n1, since"},
		{"not maintained", func(h *history.History) { h.NextCheck = h.CompleteUntil }, "", false, "no agent maintained the history"},
		{"period not verified", func(h *history.History) { h.CompleteUntil = h.Since.Add(time.Hour) }, " --since 100h", false, "covering no period"},
		{"new workload", func(h *history.History) { h.Entries = h.Entries[6:7] }, "", false, "Deployment/web started after the last check"},
		{"not verified", func(h *history.History) { h.CompleteUntil = time.Time{} }, "", false, "no agent has verified the history"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := shopHistory()
			tt.change(&h)
			flags := tt.flags + " --kubeconfig " + startTenantCluster(t, &h)
			dryRunCode, suggestCode := exitUsage, exitNotReady
			if tt.complete {
				dryRunCode, suggestCode = exitReady, exitReady
			}
			checkOutput(t, "policy dry-run -f "+allowAll+flags, dryRunCode, tt.want)
			checkOutput(t, "policy suggest shop"+flags, suggestCode, tt.want, "kind: NetworkPolicy")
		})
	}
}

// TestNewSingleConnectionIsKeptUntilHistoryKnowsItsLength checks that `suggest` does not drop a connection that may
// still be open.
func TestNewSingleConnectionIsKeptUntilHistoryKnowsItsLength(t *testing.T) {
	h := shopHistory()
	pool := &h.Entries[0]
	pool.LongLived = false
	checkOutput(t, "policy suggest shop/web --kubeconfig "+startTenantCluster(t, &h), exitReady, "only one connection", "!port: 5432")
	pool.FirstSeen, pool.LastSeen = h.CompleteUntil, h.CompleteUntil
	checkOutput(t, "policy suggest shop/web --kubeconfig "+startTenantCluster(t, &h), exitReady, "whether that connection is still open", "port: 5432")
}

func TestSuggestionMustFitTheNamespacesDomainLimit(t *testing.T) {
	h := shopHistory()
	for i := range 256 {
		e := h.Entries[2]
		e.Peer.Name = fmt.Sprintf("host-%d.example.com", i)
		h.Entries = append(h.Entries, e)
	}
	checkOutput(t, "policy suggest shop --kubeconfig "+startTenantCluster(t, &h), exitUsage, "limit of 256 domain names", "!kind: NetworkPolicy")
}

func TestFlowsTopReadsHistoryOfOneNamespace(t *testing.T) {
	user := " -n shop --kubeconfig " + startTenantCluster(t, new(shopHistory()))
	checkOutput(t, "flows top"+user, exitReady, "2+", "den/Pod/thief", "shop/Deployment/web:22", "Only the history of namespace shop", "!API server")
	checkOutput(t, "flows top --verdict allowed"+user, exitReady, "API server:6443", "pay.example.com:443", "shop/CronJob/backup")
	checkOutput(t, "flows top --verdict allowed --since 1h"+user, exitReady, "No matching flows found.")
	checkOutput(t, "flows top --node n1"+user, exitUsage, "the traffic history cannot be filtered by --node")
}

func TestNamespaceUserWithoutHistoryIsToldTheSetting(t *testing.T) {
	user := " -n shop --kubeconfig " + startTenantCluster(t, nil)
	for _, command := range []string{"flows top", "policy suggest", "policy dry-run -f " + writeShopPolicies(t, "", defaultDenySpec)} {
		checkOutput(t, command+user, exitUsage, `set "flows.history: true"`)
	}
}

func TestHistoryOfNewerFormatIsNotMistakenForNone(t *testing.T) {
	kubeconfig := fakeAPIServer(t, http.StatusForbidden, map[string]any{history.Path("shop"): json.RawMessage(
		`{"apiVersion": "kith.network/v1alpha1", "kind": "TrafficHistory", "metadata": {"namespace": "shop", "name": "kith"}, "formatVersion": 99}`)})
	checkOutput(t, "flows top -n shop --kubeconfig "+kubeconfig, exitUsage, "written by a newer version", "!flows.history")
}

func TestHistoryOf200WorkloadsGivesPoliciesThatPassDryRun(t *testing.T) {
	const workloads, peers = 200, 6
	h := shopHistory()
	e := h.Entries[0]
	workload := func(i int) history.Endpoint {
		name := fmt.Sprint("service-", i%workloads)
		return history.Endpoint{Kind: history.KindWorkload, Namespace: "shop", Name: "Deployment/" + name, Labels: map[string]string{"app": name}}
	}
	for i := range workloads * peers {
		client, server := workload(i/peers), workload(i/peers+1+i%peers)
		egress, ingress := e, e
		egress.Subject, egress.Peer = client, server
		ingress.Subject, ingress.Peer, ingress.Direction = server, client, history.Ingress
		h.Entries = append(h.Entries, egress, ingress)
	}
	h.Compressed = true
	user := " --kubeconfig " + startTenantCluster(t, &h)
	suggested := checkOutput(t, "policy suggest shop"+user, exitReady, "Policies: 202")
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, suggested, defaultDenySpec)+user, exitReady, "No recorded connection is affected.")
}
