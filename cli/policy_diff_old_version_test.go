package cli

import (
	"strings"
	"testing"
)

func labClusterPolicy(spec string) string {
	return labObject("policy.networking.k8s.io/v1beta1 ClusterNetworkPolicy", "a", "tier: Admin, priority: 1, subject: {namespaces: {}}, "+spec)
}

func labFirewall(name, spec string) string {
	return labObject("kith.network/v1alpha1 NodeFirewall", name, "nodeSelector: {}, "+spec)
}

func labGateway(destination, node, address string) string {
	return labObject("kith.network/v1alpha1 EgressGateway", "a", "subject: {namespaces: {}}, destinations: ["+destination+"], nodes: ["+node+"], addresses: ["+address+"]")
}

func TestDiffCountsARejectedOldObjectAsAbsent(t *testing.T) {
	pods := labDeployment("front", "front", "1", "80") + labPolicy("other", selectsStore)
	for _, text := range []string{
		labPolicy("a", "ingress: [{ports: [{port: 80, protocol: «tcp→TCP»}]}]"),
		labPolicy("a", "policyTypes: [«ingress→Ingress»]"),
		labPolicy("a", "ingress: [{from: [{«podSelecter→podSelector»: {}}]}]"),
		labPolicy("«A→a»", ""),
		labPolicy("a", "ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8«, except: [10.0.0.0/8]→»}}]}]"),
		labPolicy("a", "egress: [{to: [{podSelector: {matchLabels: {kith.network/domain: '«*.→»example.com'}}}]}]"),
		labClusterPolicy("ingress: [{action: «deny→Deny», from: [{namespaces: {}}]}]"),
		labClusterPolicy("ingress: [{action: Deny, from: [{namespaces: {}}], protocols: [{tcp: {destinationPort: {range: {start: 2, end: «1→3»}}}}]}]"),
		labClusterPolicy("egress: [{action: Deny, to: [{networks: [192.0.2.0«→/24»]}]}]"),
		labFirewall("a", "ingress: [{ports: [{port: 80, protocol: «tcp→TCP»}]}]"),
		labGateway("198.51.100.0«→/24»", "a", "192.0.2.1"),
		labDeployment("store", "store", "«one→1»", "80"),
		labObject("v1 Namespace", "lab, labels: {team: ops, a: «1→b»}", "") + labPolicy("a", "ingress: [{from: [{"+selectsOps+"}]}]"),
	} {
		withoutErrors := pods + editPattern.ReplaceAllString(text, "$2")
		firstObject, _, _ := strings.Cut(strings.TrimPrefix(withoutErrors, pods), "}\n")
		added := strings.Replace(withoutErrors, firstObject+"}\n", "«→"+firstObject+"}\n»", 1)
		_, want, _ := runKith(t, strings.Fields(diffOfEdit(t, "a.yaml", added))...)
		want, _, _ = strings.Cut(want, "Changes that")
		checkOutput(t, diffOfEdit(t, "a.yaml", pods+text), exitDifferent, want, "count as absent")
	}
}

func TestDiffCountsAStoredOldObjectAsEnforced(t *testing.T) {
	pods := labDeployment("front", "front", "1", "80")
	for _, tt := range []struct {
		text, want string
		code       int
	}{
		{labPolicy("a", "ingress: [«{from: [{podSelector: {matchLabels: {kith.network/domain: example.com}}}]}→»]"), "No changes", exitReady},
		{labPolicy("a", "«ingress: [{}], →»ingress: []"), "No changes", exitReady},
		{labPolicy("a", "ingress: [{}]«, ingress: []→»"), "+ from", exitDifferent},
		{labPolicy("a", "") + "«" + labPolicy("a", "ingress: [{}]") + "→»", "- from", exitDifferent},
		{labClusterPolicy("egress: [{action: Deny, to: [{namespaces: {matchLabels: {a: «'b c'→b»}}}]}]"), "+ to", exitDifferent},
		{labClusterPolicy("egress: [{action: Deny, to: [{namespaces: {matchLabels: {a: «null→''»}}}]«, protocols: null→»}]"), "+ to", exitDifferent},
		{labFirewall("a«, annotations: {kith.network/mode: Audited}→»", "ingress: [{ports: [{port: 80}]}]"), "No changes", exitReady},
		{labFirewall("a", "ingress: [{from: [192.0.2.«1→0»/24]}]"), "+ from 192.0.2.0/24", exitDifferent},
		{labGateway("198.51.100.0/24", "a", "«'2001:db8::1'→192.0.2.1»"), "before: EgressGateway a drops it", exitDifferent},
		{"«" + labDeployment("store", "other", "1", "80") + "→»" + labDeployment("store", "store", "1", "80") + labPolicy("a", selectsStore), "No changes", exitReady},
	} {
		checkOutput(t, diffOfEdit(t, "a.yaml", pods+tt.text), tt.code, tt.want, "the invalid parts of the old version", "!count as absent")
	}
}

func TestDiffReadsAnOldObjectWithoutItsUnknownField(t *testing.T) {
	pods := labDeployment("front", "front", "1", "80") + labPolicy("other", selectsStore)
	const unknown = ", description: shut"
	for field, text := range map[string]string{
		"NetworkPolicy lab/a: spec.description":                        labPolicy("a", "policyTypes: [Egress]"+unknown),
		"NetworkPolicy lab/a: metadata.description":                    labPolicy("a"+unknown, ""),
		"NetworkPolicy lab/a: spec.ingress[0].ports[0].description":    labPolicy("a", "ingress: [{ports: [{port: 81"+unknown+"}]}]"),
		"ClusterNetworkPolicy lab/a: spec.egress[0].to[0].description": labClusterPolicy("egress: [{action: Deny, to: [{namespaces: {}" + unknown + "}]}]"),
		"NodeFirewall lab/a: metadata.description":                     labFirewall("a"+unknown, "ingress: [{ports: [{port: 80}]}]"),
		"NodeFirewall lab/a: spec.ingress[0].description":              labFirewall("a", "ingress: [{ports: [{port: 80}]"+unknown+"}]"),
		"EgressGateway lab/a: spec.description":                        strings.Replace(labGateway("198.51.100.0/24", "a", "192.0.2.1"), ", nodes", unknown+", nodes", 1),
	} {
		deletion := func(old string) string { return diffOfEdit(t, "a.yaml", pods+"«"+old+"→»") }
		_, want, _ := runKith(t, strings.Fields(deletion(strings.Replace(text, unknown, "", 1)))...)
		want, _, _ = strings.Cut(want, "Changes that")
		checkOutput(t, deletion(text), exitDifferent, want, field, "!count as absent")
		repair := diffOfEdit(t, "a.yaml", pods+strings.Replace(text, unknown, "«"+unknown+"→»", 1))
		for _, format := range []string{"text", "markdown", "json", "yaml"} {
			checkOutput(t, deletion(text)+" -o "+format, exitDifferent)
			checkOutput(t, repair+" -o "+format, exitReady, "description", "!inconclusive")
		}
	}
	for text, code := range map[string]int{
		labPolicy("a", "policyTypes: [Egress], «description: shut→egress: [{}]»"):                                                         exitDifferent,
		labPolicy("a", "«ingres→ingress»: [{}]"):                                                                                          exitDifferent,
		labFirewall("a", "ingress: [{«form→from»: [192.0.2.0/24], ports: [{port: 80}]}]"):                                                 exitDifferent,
		labFirewall("a", "ingress: [{ports: [{port: 80}]}]«, explicit: true→»"):                                                           exitReady,
		labDeployment("store«"+unknown+"→»", "store", "1", "80"):                                                                          exitReady,
		labObject("v1 Namespace", "lab«"+unknown+"→», labels: {team: ops}", "") + labPolicy("a", "ingress: [{from: [{"+selectsOps+"}]}]"): exitReady,
	} {
		checkOutput(t, diffOfEdit(t, "a.yaml", pods+text), code, "unknown fields of the old version", "!count as absent")
	}
}

func TestDiffNeverPassesAfterLeavingOutAnOldObject(t *testing.T) {
	pods := labDeployment("front", "front", "1", "80") + labPolicy("other", selectsStore)
	service, gateway := labObject("v1 Service", "s", "selector: {run: front}, ports: [{port: eighty}]"), labGateway("{{ partner }}", "a", "192.0.2.1")
	for _, text := range []string{
		labPolicy("a", "policyTypes: [egress]"),
		labPolicy("a", "policyTypes: Egress, description: shut"),
		labPolicy("a", "ingress: [{from: [{podSelecter: {}}]}]"),
		labPolicy("a", "$RULES: []"),
		labPolicy("a", "ingress: ["),
		strings.Replace(labPolicy("a", ""), "networking.k8s.io/v1", "networking.k8s.io/v1beta1", 1),
		labClusterPolicy("ingress: [{action: deny, from: [{namespaces: {}}]}]"),
		labFirewall("a", "ingress: [{ports: [{port: 80, protocol: tcp}]}]"),
		labGateway("198.51.100.0", "a", "192.0.2.1"),
		labDeployment("store", "store", "one", "80"),
		service,
		gateway,
	} {
		args := diffOfEdit(t, "a.yaml", pods+"«"+text+"→»")
		checkOutput(t, args, exitUsage, "The effect of the change is unknown.", "Not compared: ", "a.yaml:")
		checkOutput(t, args+" -o markdown", exitUsage, "The effect of the change is unknown.")
		checkOutput(t, args+" -o json", exitUsage, `"inconclusive": true`)
		checkOutput(t, args+" -o yaml", exitUsage, "inconclusive: true")
	}
	checkOutput(t, diffOfEdit(t, "a.yaml", pods+service+gateway), exitReady)
}

func TestDiffRefusesAnOldVersionThatIsInvalidUntilSubstituted(t *testing.T) {
	for _, text := range []string{
		labFirewall("a", "management: {from: [«'${ADMIN}'→0.0.0.0/0»]}"),
		labFirewall("a", "management: {from: [«${ADMIN}→0.0.0.0/0»]}"),
		labFirewall("a", "management: {from: [«{{ admin }}→0.0.0.0/0»]}"),
		labGateway("«<partner>→0.0.0.0/0»", "a", "192.0.2.1"),
		labPolicy("a", "ingress: [{from: [{ipBlock: {cidr: «$OFFICE→0.0.0.0/0»}}]}]"),
		labPolicy("a", "podSelector: {matchLabels: {run: «'${APP}'→a»}}"),
		labClusterPolicy("egress: [{action: Deny, to: [{networks: [«$(OFFICE)→192.0.2.0/24»]}]}]"),
		labObject("v1 Namespace", "lab, labels: {team: «$TEAM→ops»}", ""),
		labDeployment("store", "store", "«$COUNT→1»", "80"),
	} {
		args := diffOfEdit(t, "a.yaml", labPolicy("other", selectsStore)+text)
		for _, format := range []string{"text", "markdown", "json"} {
			if stdout := checkOutput(t, args+" -o "+format, exitUsage, "the effect of the change is unknown"); stdout != "" {
				t.Errorf("%s: got the report %s, want none", text, stdout)
			}
		}
	}
}

func TestDiffIsInconclusiveIfAValidPlaceholderHidesTheEffect(t *testing.T) {
	closed := labPolicy("closed", selectsStore)
	service := func(port string) string {
		return labDeployment("store", "store", "1", "80") + labObject("v1 Service", "s", "selector: {run: store}, ports: [{"+port+"}]")
	}
	for _, text := range []string{
		labDeployment("a", "«$APP→front»", "1", "80"),
		labDeployment("a", "«front→$APP»", "1", "80"),
		labDeployment("a", "$«OLD→NEW»", "1", "80"),
		service("port: 80, targetPort: «$PORT→81»"),
		labPolicy("a«, annotations: {kith.network/mode: $MODE}→»", selectsFront),
	} {
		args := diffOfEdit(t, "a.yaml", closed+text)
		checkOutput(t, args, exitUsage, "The effect of the change is unknown.", "Not compared: the effect of a placeholder in")
		checkOutput(t, args+" -o markdown", exitUsage, "The effect of the change is unknown.")
		checkOutput(t, args+" -o json", exitUsage, `"inconclusive": true`)
	}
	for _, text := range []string{
		labDeployment("a", "$APP", "1", "80") + labObject("v1 ServiceAccount", "«a→b»", ""),
		labObject("apps/v1 Deployment", "a", "template: {metadata: {labels: {version: «$TAG→v2»}}, spec: {containers: [{name: c, image: «$IMAGE→a»}]}}"),
	} {
		checkOutput(t, diffOfEdit(t, "a.yaml", closed+text), exitReady, "Nothing changes.")
	}
}
