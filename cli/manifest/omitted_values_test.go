package manifest

import (
	"fmt"
	"strings"
	"testing"
)

func TestOmittedValuesAreRefused(t *testing.T) {
	const (
		firewall      = "apiVersion: kith.network/v1alpha1, kind: NodeFirewall, "
		gateway       = "apiVersion: kith.network/v1alpha1, kind: EgressGateway, "
		clusterPolicy = "apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, "
	)
	for _, tt := range [][2]string{
		{firewall + "spec: {nodeSelector: {matchLabels: {app: }}}", `"app" has no value`},
		{firewall + "spec: {nodeSelector: {matchLabels: }}", `"matchLabels" has no value`},
		{firewall + "spec: {nodeSelector: {matchLabels: {app: ''}}}", ""},
		{firewall + "explicit: true, spec: {nodeSelector: {matchLabels: {}}}", "matches all nodes"},
		{firewall + "explicit: true, matchAll: [nodes], spec: {nodeSelector: {}, ingress: [{ports: [{port: 1}]}]}", "omits from"},
		{firewall + "explicit: true, matchAll: [nodes], spec: {nodeSelector: {}, ingress: [{from: [0.0.0.0/0]}]}", "matches all ports"},
		{firewall + "explicit: true, matchAll: [nodes, ports], spec: {nodeSelector: {}, ingress: [{from: [0.0.0.0/0]}]}", ""},
		{firewall + "matchAll: [pods], spec: {nodeSelector: {}}", "use nodes or ports"},
		{firewall + "spec: {explicit: true, nodeSelector: {}}", "beside spec"},
		{gateway + "spec: {subject: {namespaces: {matchLabels: {app: ~}}}}", "matchLabels.app: has no value"},
		{gateway + "spec: {subject: {pods: {namespaceSelector: {}, podSelector: {matchExpressions: }}}}", "matchExpressions: has no value"},
		{gateway + "spec: {subject: {pods: {namespaceSelector: {}, podSelector: }}}", "podSelector: is missing"},
		{gateway + "explicit: true, spec: {subject: {namespaces: {}}}", "matches all namespaces"},
		{gateway + "explicit: true, matchAll: [namespaces], spec: {subject: {pods: {namespaceSelector: {}, podSelector: {}}}}", "matches all pods"},
		{gateway + "spec: {subject: {namespaces: {}}, nodes: [a], addresses: [192.0.2.1], destinations: [0.0.0.0/0]}", ""},
		{clusterPolicy + "spec: {tier: Admin, priority: 1, subject: {namespaces: {matchLabels: {app: }}}}", "matchLabels.app: has no value"},
	} {
		_, err := Read(Source{Paths: []string{"-"}, Stdin: strings.NewReader("--- {metadata: {name: a}, " + tt[0] + "}"), NodeFirewalls: true})
		if want := tt[1]; (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", tt[0], err, want)
		}
	}
}

func TestNullLabelOfNetworkPolicyIsNoted(t *testing.T) {
	const text = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: a}\nspec: {podSelector: {matchLabels: {app: }}}"
	found, err := Read(Source{Paths: []string{"-"}, Stdin: strings.NewReader(text)})
	if want := "default/a spec.podSelector.matchLabels.app"; err != nil || !strings.Contains(fmt.Sprint(found.Notes), want) {
		t.Errorf("got %q, %v, want a note with %q", found.Notes, err, want)
	}
}
