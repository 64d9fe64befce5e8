package kube

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/labels"
	policyv1alpha2 "sigs.k8s.io/network-policy-api/apis/v1alpha2"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/internal/reservedkeys"
	"github.com/kithnet/kith/policy"
)

func translateSpecText(t *testing.T, spec string) (policy.Policy, []Problem) {
	t.Helper()
	var np networkingv1.NetworkPolicy
	if err := yaml.UnmarshalStrict([]byte("{metadata: {namespace: shop, name: p}, spec: {"+spec+"}}"), &np); err != nil {
		t.Fatal(err)
	}
	return Translate(&np)
}

func TestReservedKeysTranslateToAPIServerAndDomainPeers(t *testing.T) {
	p, problems := translateSpecText(t, `
ingress: [{from: [{podSelector: {matchExpressions: [{key: kith.network/peer, operator: In, values: [api-server]}]}}], ports: [{port: hook}]}],
egress: [{to: [
  {podSelector: {matchLabels: {kith.network/peer: api-server}}},
  {podSelector: {matchExpressions: [{key: kith.network/domain, operator: In, values: [API.example.com, example.org]}]}},
  {podSelector: {matchLabels: {kith.network/subdomains-of: example.org}}}]}]`)
	if len(problems) > 0 {
		t.Fatal(problems)
	}
	want := []policy.Peer{{APIServer: true}, {Domains: []policy.Domain{"api.example.com", "example.org"}}, {Domains: []policy.Domain{"*.example.org"}}}
	if got := (*p.Egress)[0].Peers; !reflect.DeepEqual(got, want) {
		t.Errorf("egress peers: got %+v, want %+v", got, want)
	}
	if got := (*p.Ingress)[0].Peers; !reflect.DeepEqual(got, want[:1]) {
		t.Errorf("ingress peers: got %+v, want %+v", got, want[:1])
	}
}

func TestMisusedReservedKeyAllowsNothingAndNamesFieldAndFix(t *testing.T) {
	const apiServer, domain = "matchLabels: {kith.network/peer: api-server}", "matchLabels: {kith.network/domain: example.org}"
	expression := func(key, rest string) string {
		return fmt.Sprintf("egress: [{to: [{podSelector: {matchExpressions: [{key: kith.network/%s, operator: %s}]}}]}]", key, rest)
	}
	const first = "spec.egress[0].to[0].podSelector.matchExpressions[0]"
	for _, tc := range []struct{ spec, field, fix string }{
		{"egress: [{to: [{namespaceSelector: {}, podSelector: {" + apiServer + "}}]}]", "spec.egress[0].to[0].namespaceSelector", "remove"},
		{"egress: [{to: [{namespaceSelector: {" + apiServer + "}}]}]", "spec.egress[0].to[0].namespaceSelector.matchLabels.kith.network/peer", "podSelector"},
		{"egress: [{to: [{podSelector: {matchLabels: {app: a, kith.network/peer: api-server}}}]}]", "spec.egress[0].to[0].podSelector.matchLabels.kith.network/peer", "own entries"},
		{expression("peer", "NotIn, values: [api-server]"), first + ".operator", "use In"},
		{expression("domain", "Exists"), first + ".operator", "use In"},
		{expression("subdomains-of", "DoesNotExist"), first + ".operator", "use In"},
		{expression("domain", "In"), first + ".values", "add a value"},
		{expression("peer", "In, values: [api-server, apiserver]"), first, "use api-server"},
		{expression("domain", "In, values: [example.org, 192.0.2.1]"), first, "ipBlock"},
		{expression("domain", `In, values: ["*.example.org"]`), first, reservedkeys.SubdomainsOf},
		{expression("subdomains-of", "In, values: [com]"), first, "example.com"},
		{"ingress: [{from: [{podSelector: {" + domain + "}}]}]", "spec.ingress[0].from[0].podSelector.matchLabels.kith.network/domain", "ipBlock"},
		{"egress: [{to: [{podSelector: {" + apiServer + "}}], ports: [{port: https}, {port: 443, protocol: UDP}]}]", "spec.egress[0].ports", "443"},
		{"egress: [{to: [{podSelector: {" + domain + "}}], ports: [{port: https}]}]", "spec.egress[0].ports", "number"},
		{expression("peer", "In, values: [same-namespace]"), first, "only a podSelector"},
		{"egress: [{to: [{namespaceSelector: {" + sameNamespace + "}}]}]", "spec.egress[0].to[0].namespaceSelector.matchLabels.kith.network/peer", "only a podSelector"},
		{"podSelector: {" + sameNamespace + "}, ingress: [{}]", "spec.podSelector.matchLabels.kith.network/peer", "remove it"},
		{"podSelector: {" + apiServer + "}, ingress: [{}]", "spec.podSelector.matchLabels.kith.network/peer", "rule's peer"},
	} {
		p, problems := translateSpecText(t, tc.spec)
		if len(problems) != 1 || problems[0].Field != tc.field || !strings.Contains(problems[0].Fix, tc.fix) {
			t.Errorf("%s: got %v, want one problem at %s whose fix has %q", tc.spec, problems, tc.field, tc.fix)
		}
		for _, rules := range []*policy.Rules{p.Ingress, p.Egress} {
			if rules != nil && len(*rules) > 0 && !reflect.DeepEqual((*rules)[0], policy.Rule{}) {
				t.Errorf("%s: the rule is %+v, want one that allows nothing", tc.spec, (*rules)[0])
			}
		}
		if !p.Subject.Matches(labels.Set{}) {
			t.Errorf("%s: the policy does not isolate a pod without labels", tc.spec)
		}
	}
}

func TestReservedKeyInClusterPolicyFailsClosed(t *testing.T) {
	const pods = "{pods: {namespaceSelector: {}, podSelector: {matchLabels: {kith.network/peer: api-server}}}}"
	denyAll := policy.Rule{Action: policy.Deny, AllPeers: true, AllPorts: true}
	for spec, want := range map[string]policy.Rule{
		"subject: {namespaces: {}}, egress: [{action: Accept, to: [" + pods + "]}]":                                          {},
		"subject: {namespaces: {}}, egress: [{action: Deny, to: [" + pods + "]}]":                                            denyAll,
		"subject: {namespaces: {}}, egress: [{action: Pass, to: [{namespaces: {matchLabels: {kith.network/domain: a.b}}}]}]": denyAll,
		"subject: " + pods + ", egress: [{action: Accept, to: [{namespaces: {}}]}]":                                          {},
	} {
		p, problems := translateClusterSpecText(t, "tier: Admin, "+spec)
		if len(problems) != 1 || !strings.Contains(problems[0].Fix, "domainNames") || !reflect.DeepEqual((*p.Egress)[0], want) {
			t.Errorf("%s: got %+v and %v, want %+v and one problem", spec, (*p.Egress)[0], problems, want)
		}
	}
}

const sameNamespace = "matchLabels: {kith.network/peer: same-namespace}"

func translateClusterSpecText(t *testing.T, spec string) (policy.Policy, []Problem) {
	t.Helper()
	var cnp policyv1alpha2.ClusterNetworkPolicy
	if err := yaml.UnmarshalStrict([]byte("{metadata: {name: p}, spec: {"+spec+"}}"), &cnp); err != nil {
		t.Fatal(err)
	}
	return TranslateCluster(&cnp)
}

func TestSameNamespacePeerTranslatesInEveryTierDirectionAndForm(t *testing.T) {
	const expression = "matchExpressions: [{key: kith.network/peer, operator: In, values: [same-namespace]}]"
	for _, tier := range []string{"Admin", "Baseline"} {
		for _, selector := range []string{sameNamespace, expression} {
			peers := fmt.Sprintf("[{namespaces: {%s}}, {pods: {namespaceSelector: {%[1]s}, podSelector: {matchLabels: {app: a}}}}]", selector)
			spec := fmt.Sprintf("tier: %s, subject: {namespaces: {}}, ingress: [{action: Pass, from: %s}], egress: [{action: Deny, to: %[2]s}]", tier, peers)
			p, problems := translateClusterSpecText(t, spec)
			var got []string
			for _, peer := range p.AllPeers() {
				got = append(got, fmt.Sprintf("%t {%s}", peer.OwnNamespace, peer.Pods))
			}
			want := []string{"true {}", "true {app=a}", "true {}", "true {app=a}"}
			if len(problems) > 0 || !reflect.DeepEqual(got, want) {
				t.Errorf("%s: got the peers %q and the problems %v, want %q and none", spec, got, problems, want)
			}
		}
	}
}

func TestMisusedSameNamespacePeerFailsClosedAndNamesFieldAndFix(t *testing.T) {
	const key = ".matchLabels.kith.network/peer"
	expression := func(rest string) string {
		return "namespaces: {matchExpressions: [{key: kith.network/peer, operator: " + rest + "}]}"
	}
	denyAll := policy.Rule{Action: policy.Deny, AllPeers: true, AllPorts: true}
	for _, tc := range []struct{ peer, field, fix string }{
		{"namespaces: {matchLabels: {team: a, kith.network/peer: same-namespace}}", "namespaces" + key, "move the other keys"},
		{"namespaces: {" + sameNamespace + ", matchExpressions: [{key: team, operator: Exists}]}", "namespaces" + key, "move the other keys"},
		{"namespaces: {matchLabels: {kith.network/peer: same}}", "namespaces" + key, "use same-namespace"},
		{expression("In, values: [same-namespace, api-server]"), "namespaces.matchExpressions[0]", "use same-namespace"},
		{expression("In"), "namespaces.matchExpressions[0].values", "add the value"},
		{expression("NotIn, values: [same-namespace]"), "namespaces.matchExpressions[0].operator", "a later rule"},
		{expression("Exists"), "namespaces.matchExpressions[0].operator", "use In"},
		{"pods: {namespaceSelector: {}, podSelector: {" + sameNamespace + "}}", "pods.podSelector" + key, "pods.namespaceSelector"},
		{"nodes: {" + sameNamespace + "}", "nodes" + key, "pods.namespaceSelector"},
	} {
		for action, want := range map[string]policy.Rule{"Accept": {}, "Deny": denyAll, "Pass": denyAll} {
			p, problems := translateClusterSpecText(t, fmt.Sprintf("tier: Admin, subject: {namespaces: {}}, egress: [{action: %s, to: [{%s}]}]", action, tc.peer))
			if field := "spec.egress[0].to[0]." + tc.field; len(problems) != 1 || problems[0].Field != field || !strings.Contains(problems[0].Fix, tc.fix) {
				t.Errorf("%s: got %v, want one problem at %s whose fix has %q", tc.peer, problems, field, tc.fix)
			}
			if got := (*p.Egress)[0]; !reflect.DeepEqual(got, want) {
				t.Errorf("%s to %s: got the rule %+v, want %+v", action, tc.peer, got, want)
			}
		}
	}
}

func TestSameNamespaceInSubjectAcceptsNothing(t *testing.T) {
	for _, subject := range []string{"namespaces: {" + sameNamespace + "}", "pods: {podSelector: {}, namespaceSelector: {" + sameNamespace + "}}"} {
		p, problems := translateClusterSpecText(t, "tier: Admin, subject: {"+subject+"}, egress: [{action: Accept, to: [{namespaces: {}}]}]")
		if len(problems) != 1 || !strings.Contains(problems[0].Fix, "of a rule's peer") {
			t.Errorf("%s: got %v, want one problem whose fix names a rule's peer", subject, problems)
		}
		if got := (*p.Egress)[0]; !reflect.DeepEqual(got, policy.Rule{}) {
			t.Errorf("%s: got the rule %+v, want one that allows nothing", subject, got)
		}
	}
}
