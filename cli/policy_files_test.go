package cli

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cli/internal/kinds"
)

const (
	webAndDBPods = `{apiVersion: v1, kind: Pod, metadata: {name: web, namespace: shop, labels: {app: web}}, status: {podIP: 10.244.1.5}}
---
{apiVersion: v1, kind: Pod, metadata: {name: db, namespace: shop, labels: {app: db}}, status: {podIP: 10.244.2.5}}`

	deniedMailRecord = `{"time": "2026-03-04T08:10:00Z", "node": "n1", "end": "egress", "verdict": "denied", "protocol": "TCP",
		"source": {"address": "10.244.1.5", "namespace": "shop", "pod": "web", "labels": {"app": "web"}}, "destination": {"address": "203.0.113.9", "port": 25}}`
)

// diffWithFlows returns the arguments that compare no policy with a default deny, using the given flow records.
func diffWithFlows(t *testing.T, records string) string {
	return fmt.Sprintf("policy diff %s %s -f %s --flows %s", t.TempDir(), writeShopPolicies(t, "", defaultDenySpec), writeShopPolicies(t, webAndDBPods), writeShopPolicies(t, records))
}

func TestFlowFileWithOnlyDenialsIsNoEvidence(t *testing.T) {
	checkOutput(t, diffWithFlows(t, deniedMailRecord), exitDifferent, "usage unknown", "the file has only denials", "!no recorded use")
	allowAll := writeShopPolicies(t, "", "{podSelector: {}, ingress: [{}]}")
	checkOutput(t, "policy dry-run -f "+allowAll+" --flows "+writeShopPolicies(t, deniedMailRecord)+" --kubeconfig "+startTenantCluster(t, nil), exitUsage, "the file has only denials")
}

func TestTextOfFlowRecordsStaysText(t *testing.T) {
	args := diffWithFlows(t, `{"time": "2026-03-04T09:00:00Z", "node": "n1", "verdict": "allowed", "lost": 3, "cause": "slow\nForged <img> [link](x)"}`)
	checkOutput(t, args, exitDifferent, `slow\nForged`, "!\nForged")
	checkOutput(t, args+" -o markdown", exitDifferent, `\<img> \[link]`, "!\nForged")
	records := writeShopPolicies(t, strings.NewReplacer("denied", "allowed", `"TCP"`, `"x\nForged"`).Replace(deniedMailRecord))
	checkOutput(t, "policy dry-run -f "+writeShopPolicies(t, "", defaultDenySpec)+" --flows "+records+" --kubeconfig "+startTenantCluster(t, nil), exitUsage, `x\nForged`, "!\nForged")
}

func TestSuggestFailsWithoutRecords(t *testing.T) {
	checkOutput(t, "policy suggest shop -f "+writeShopPolicies(t, webAndDBPods)+" --flows "+writeShopPolicies(t, ""), exitUsage, "No recorded connections")
}

func TestEgressGatewayThatAgentsWouldRejectIsAnError(t *testing.T) {
	valid := kindManifest(kinds.EgressGateway)
	invalid := writeShopPolicies(t, strings.Replace(valid, "100.0/24", "100.7/24", 1), defaultDenySpec)
	checkOutput(t, "policy diff "+writeShopPolicies(t, valid, defaultDenySpec)+" "+invalid, exitUsage, "EgressGateway sample: spec.destinations[0]: 198.51.100.7/24 has host bits")
}

func TestPolicySizeIsLimitedByTheAgentsSetting(t *testing.T) {
	// Each selector that requires no label value counts as 2,048 elements.
	withSelectors := func(count int) string {
		var peers []string
		for i := range count {
			peers = append(peers, fmt.Sprintf("{namespaceSelector: {matchExpressions: [{key: team, operator: NotIn, values: [t%d]}]}}", i))
		}
		return writeShopPolicies(t, "", "{podSelector: {}, ingress: [{from: ["+strings.Join(peers, ", ")+"]}]}")
	}
	settings := func(limit int) string { return fmt.Sprintf("policy: {maxElements: %d}", limit) }
	configMap := func(limit int) string {
		return writeShopPolicies(t, fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {name: kith}, data: {kith.yaml: %q}}", settings(limit)))
	}
	matrix := "policy matrix " + writeShopPolicies(t, webAndDBPods) + " "
	checkOutput(t, matrix+withSelectors(40), exitUsage, "over the limit of 65536")
	checkOutput(t, matrix+withSelectors(40)+" "+configMap(100000), exitReady)
	checkOutput(t, matrix+configMap(8192)+" "+withSelectors(5), exitUsage, "over the limit of 8192")

	responses := exampleClusterLists(t)
	responses["/api/v1/namespaces/kith-system/configmaps/kith"] = corev1.ConfigMap{Data: map[string]string{"kith.yaml": settings(8192)}}
	for _, command := range []string{"dry-run", "apply"} {
		checkOutput(t, "policy "+command+" -f "+withSelectors(5)+" --kubeconfig "+fakeAPIServer(t, http.StatusNotFound, responses), exitUsage, "over the limit of 8192")
	}
}
