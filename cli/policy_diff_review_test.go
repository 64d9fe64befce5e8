package cli

import (
	"os"
	"strings"
	"testing"
)

const (
	selectsStore = "podSelector: {matchLabels: {run: store}}"
	selectsFront = "podSelector: {matchLabels: {run: front}}"
	selectsOps   = "namespaceSelector: {matchLabels: {team: ops}}"
)

func TestDiffSaysWhatStaysAllowed(t *testing.T) {
	first := func(rules string) string { return "«→" + labPolicy("a", selectsStore+", "+rules) + "»" }
	fromOps := labPolicy("ops", selectsStore+", ingress: [{from: [{"+selectsOps+"}]}]")
	const allOfOps = "from all pods in namespaces {team=ops}: all ports"
	for _, tt := range [][2]string{
		{first("ingress: [{from: [{" + selectsOps + ", " + selectsFront + "}], ports: [{port: 80}]}]"), "from pods {run=front} in namespaces {team=ops}: 80/TCP (rule 0"},
		{first("ingress: [{from: [{" + selectsFront + "}, {" + selectsOps + "}]}]"), allOfOps + " (rule 0 of lab/a"},
		{first("ingress: [{from: [{namespaceSelector: {}}]}]") + labDeployment("store", "store", "1", "80"), "from all pods in all namespaces: all ports ("},
		{first("egress: [{to: [{ipBlock: {cidr: 192.0.2.0/24}}], ports: [{port: 443}]}]"), "to 192.0.2.0/24: 443/TCP ("},
		{"«→" + labPolicy("closed", "") + fromOps + "»", "for pods {run=store} in namespace lab, " + allOfOps},
		{labPolicy("a", selectsStore+"«, ingress: [{}]→»") + fromOps, allOfOps + " (rule 0 of lab/ops"},
		{labDeployment("store", "«other→store»", "1", "80") + fromOps, "stays allowed: " + allOfOps},
	} {
		args := diffOfEdit(t, "a.yaml", tt[0])
		checkOutput(t, args, exitDifferent, tt[1], "!other rules")
		checkOutput(t, args+" -o markdown", exitDifferent, tt[1])
		checkOutput(t, args+" -o json", exitDifferent, `"stillAllowed"`)
	}
	admin := labObject("policy.networking.k8s.io/v1beta1 ClusterNetworkPolicy", "admin",
		"tier: Admin, priority: 1, subject: {namespaces: {}}, ingress: [{action: Deny, from: [{namespaces: {}}]}]")
	for _, text := range []string{first("ingress: []"), admin + "«→" + fromOps + "»"} {
		checkOutput(t, diffOfEdit(t, "a.yaml", text), exitDifferent, "!stays allowed")
	}
}

func TestDiffFollowsAServiceToItsNewTarget(t *testing.T) {
	service := func(ports string) string {
		return labObject("v1 Service", "s", "selector: {run: store}, ports: [{"+ports+"}]")
	}
	admits := func(port string) string {
		return labPolicy("in", selectsStore+", ingress: [{from: [{"+selectsFront+"}], ports: [{port: "+port+"}]}]")
	}
	front, store := labDeployment("front", "front", "1", "1"), labDeployment("store", "store", "2", "«81→82»")
	moved, egress := service("port: 80, targetPort: «81→82»"), labPolicy("out", selectsFront+", egress: [{ports: [{port: 81}]}]")
	reselected := labObject("v1 Service", "s", "selector: {run: «front→store»}, ports: [{port: 80}]")
	const lost = "lab/store\n  - from lab/front: 82/TCP through port 80 of Service lab/s, which led to port 81 of lab/store\n"
	for _, tt := range []struct {
		text string
		code int
		want []string
	}{
		{front + store + moved + admits("81"), exitDifferent, []string{lost, "(+): 0, that deny traffic (-): 1"}},
		{front + store + service("port: 80, targetPort: web") + admits("81"), exitDifferent, []string{lost}},
		{front + store + service("port: «81→82»") + admits("81"), exitDifferent, []string{"- from lab/front: 82/TCP through port 82"}},
		{front + store + moved + admits("82"), exitDifferent, []string{"+ from lab/front: 82/TCP through"}},
		{front + store + moved + egress, exitDifferent, []string{"lab/front\n  - to lab/store: 82/TCP through"}},
		{store + moved + egress, exitDifferent, []string{"pods {run=front} in namespace lab\n  - to lab/store: 82/TCP through"}},
		{store + moved + admits("81"), exitDifferent, []string{"- from pods {run=front} in namespace lab: 82/TCP through"}},
		{front + store + reselected + admits("81"), exitDifferent, []string{"- from anywhere: 80/TCP through", "port 80 of lab/front"}},
		{front + store + moved + admits("«81→82»"), exitDifferent, []string{"!Service lab/s"}},
		{front + store + moved + admits("web"), exitDifferent, []string{"!Service lab/s"}},
		{front + store + moved + admits("81, endPort: 82"), exitReady, []string{"Nothing changes"}},
		{front + store + moved, exitReady, []string{"Nothing changes"}},
		{front + store + strings.Replace(moved, "selector", "clusterIP: None, selector", 1) + admits("81"), exitReady, []string{"Nothing changes"}},
		{front + moved + admits("81"), exitReady, []string{"Not compared: the new target of port 80 of Service lab/s"}},
	} {
		checkOutput(t, diffOfEdit(t, "a.yaml", tt.text), tt.code, tt.want...)
	}
}

func TestDiffSaysEachThingOnce(t *testing.T) {
	shared := " -f " + writeShopPolicies(t, "", defaultDenySpec)
	foreign := func(name string) string { return labObject("cilium.io/v2 CiliumNetworkPolicy", name, "") }
	egress := labPolicy("a", "egress: [{to: [{ipBlock: {cidr: 0.0.0.0/0}}], ports: [{port: 443}]}]")
	for _, tt := range []struct {
		file, text, want string
		code             int
	}{
		{"a.yaml", "«→\n»" + labObject("example.org/v1 Pool", "a", "groups: [{containers: [{name: c}]}]"), "Pool lab/a", exitReady},
		{"a.yaml", foreign("kept") + "«" + foreign("a") + "→" + foreign("b") + "»", "lab/kept", exitUsage},
		{".hidden.yaml", labPolicy("a", ""), ".hidden.yaml", exitReady},
		{"a.yaml", egress + "«→" + labDeployment("app", "a", "1", "80") + "»", "443/TCP", exitDifferent},
	} {
		for _, format := range []string{"text", "markdown"} {
			if got := checkOutput(t, diffOfEdit(t, tt.file, tt.text)+shared+" -o "+format, tt.code, "!note: policies of another"); strings.Count(got, tt.want) != 1 {
				t.Errorf("got %s, want %q once", got, tt.want)
			}
		}
	}
}

func TestDiffSummarizesItsAssumptionsInOneNote(t *testing.T) {
	text := labDeployment("a", "a", "1", "80") + labDeployment("b", "b", "2", "80") + labObject("v1 ServiceAccount", "a", "")
	_, _, got := runKith(t, "policy", "diff", os.DevNull, writeShopPolicies(t, text))
	if strings.Count(got, "note: ") != 1 || !strings.Contains(got, "namespace lab") {
		t.Errorf("got %s, want one note that names the namespace", got)
	}
}

func TestDiffComparesTheRepairOfAnInvalidVersion(t *testing.T) {
	from := func(cidr string) string { return labPolicy("a", "ingress: [{from: [{ipBlock: {cidr: "+cidr+"}}]}]") }
	const gateway = "subject: {pods: {namespaceSelector: {}, podSelector: {}}}, destinations: [«x→198.51.100.0/24»], nodes: [a], addresses: [192.0.2.1]"
	const repaired = "Not compared: the invalid parts of the old version"
	for _, tt := range []struct {
		text string
		code int
		want []string
	}{
		{from("192.0.2.«1→0»/24"), exitDifferent, []string{repaired, "has host bits", "- from 0.0.0.0/0 except 192.0.2.0/24"}},
		{from("192.0.2.1/«24→32»"), exitDifferent, []string{repaired, "- from 0.0.0.0/0 except 192.0.2.1/32"}},
		{from("192.0.2.0«→/24»"), exitDifferent, []string{repaired, "- from 0.0.0.0/0 except 192.0.2.0/24"}},
		{from("192.0.2.0/24«]→»"), exitDifferent, []string{repaired, "not YAML"}},
		{from("192.0.2.0/24") + "«" + labPolicy("a", "") + "→»", exitDifferent, []string{repaired, "+ from 192.0.2.0/24"}},
		{labObject("kith.network/v1alpha1 EgressGateway", "a", gateway), exitDifferent, []string{repaired}},
		{labObject("kith.network/v1alpha1 NodeFirewall", "a", "nodeSelector: {}, ingress: [{from: [«x→10.0.0.0/8»], ports: [{port: 80}]}]"), exitDifferent, []string{repaired}},
		{from("192.0.2.«0→1»/24"), exitUsage, []string{"has host bits"}},
		{from("192.0.2.«1→2»/24"), exitUsage, []string{"192.0.2.2/24 has host bits"}},
		{from("«'{{ .Values.cidr }}'→192.0.2.0/24»"), exitUsage, []string{"is a template"}},
		{"«" + labObject("kustomize.config.k8s.io/v1beta1 Kustomization", "a", "") + "→»" + labPolicy("a", ""), exitUsage, []string{"is a kustomization"}},
	} {
		checkOutput(t, diffOfEdit(t, "a.yaml", tt.text), tt.code, tt.want...)
	}
}

func TestMarkupInAFileNameStaysText(t *testing.T) {
	text := labPolicy("a", "") + labObject("example.org/v1 Thing", "a", "a: «1→2»")
	checkOutput(t, diffOfEdit(t, "_a_~b~&lt;$c$(www.d.yaml", text)+" -o markdown", exitUsage, `\_a\_\~b\~\&lt;\$c\$(www\.d.yaml`)
}
