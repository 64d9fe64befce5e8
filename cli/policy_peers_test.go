package cli

import (
	"os"
	"strings"
	"testing"
)

// writeReservedKeyFiles adds policies with reserved selector keys to the files of writeLabFiles.
func writeReservedKeyFiles(t *testing.T) {
	writeLabFiles(t)
	np := func(spec string) string { return labObject("networking.k8s.io/v1 NetworkPolicy", "out", spec) }
	peer := func(label string) string { return "[{podSelector: {matchLabels: {kith.network/" + label + "}}}]" }
	egress := func(label, ports string) string {
		return np("policyTypes: [Egress], egress: [{to: " + peer(label) + ", ports: [" + ports + "]}]")
	}
	for name, text := range map[string]string{
		"api":      egress("peer: api-server", ""),
		"api-443":  egress("peer: api-server", "{port: 443}"),
		"webhook":  np("ingress: [{from: " + peer("peer: api-server") + ", ports: [{port: 9443}]}]"),
		"names":    egress("subdomains-of: example.org", "{port: 443}"),
		"invalid":  egress("peer: apiserver", ""),
		"typo":     egress("domains: example.org", ""),
		"impostor": "{apiVersion: v1, kind: Pod, metadata: {namespace: lab, name: impostor, labels: {kith.network/peer: api-server}}}",
		"slice": "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {namespace: default, name: kubernetes}, addressType: IPv4, " +
			"endpoints: [{addresses: [172.18.0.2]}, {addresses: [172.18.0.3]}], ports: [{name: https, port: 8443, protocol: TCP}]}",
		"one-server": np("policyTypes: [Egress], egress: [{to: [{ipBlock: {cidr: 172.18.0.2/32}}]}]"),
		"api-used": `{"time":"2026-05-06T07:08:09Z","end":"egress","verdict":"allowed","protocol":"TCP","count":3,` +
			`"source":{"address":"10.244.0.1","namespace":"lab","pod":"front"},"destination":{"address":"172.18.0.2","port":8443,"apiServer":true}}` + "\n",
	} {
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

func TestPolicyCommandsEvaluateReservedSelectorKeys(t *testing.T) {
	writeReservedKeyFiles(t)
	const check, note = "check --from lab/front -f apps ", "placeholder endpoints 192.0.0.11:6443"
	for _, tt := range []struct {
		args           string
		code           int
		want, unwanted string
	}{
		{check + "api --to api-server --port 443", 0, "allow: lab/front", ""},
		{check + "api --to api-server --port 443", 0, note, ""},
		{check + "no-egress --to default/svc/kubernetes --port 443", 0, note, "allow: "},
		{check + "api --to kubernetes.default.svc --port 10250", 0, "deny: ", "allow: "},
		{check + "api-443 slice --to kith.network/peer=api-server --port 443", 0, "allow: ", note},
		{check + "api-443 slice --to 172.18.0.3 --port 8443", 0, "allow: ", note},
		{check + "api-443 slice --to 172.18.0.3 --port 443", 0, "deny: ", "allow: "},
		{check + "one-server slice --to api-server --port 443", 0, "api-server (172.18.0.3) 8443/TCP", "allow: "},
		{check + "api impostor --to lab/impostor --port 6443", 0, "deny: ", "allow: "},
		{check + "names --to a.b.example.org --port 443", 0, "allow: ", "deny: "},
		{check + "names --to example.org --port 443", 0, "deny: ", "allow: "},
		{check + "names --to 203.0.113.7 --port 443", 0, "accepts only IPs that its domain names resolved to", "allow: "},
		{check + "invalid --to api-server --port 443", 2, `to[0].podSelector.matchLabels.kith.network/peer: "apiserver" is not a value of kith.network/peer; use api-server`, ""},
		{check + "typo --to example.org --port 443", 0, "lab/out (kith.network/domains)", "allow: "},
		{"check -f apps webhook --from api-server --to lab/front --port 9443", 0, "allow: api-server", ""},
		{"matrix -f apps api --from lab/front --to api-server,a.example.org -o list", 0, "lab/front api-server 443/TCP allow\nlab/front a.example.org 443/TCP deny", ""},
		{"matrix -f apps names --from lab/front --to example.org,a.example.org -o list", 0, "example.org 443/TCP deny\nlab/front a.example.org 443/TCP allow", ""},
		{"matrix -f apps --from example.org", 2, "cannot match a source by its domain", ""},
		{"diff no-egress api -f apps", 1, "lab/*\n  + to the API server: 6443/TCP", "0.0.0.0"},
		{"diff no-egress api -f apps", 1, note, ""},
		{"diff no-egress api -f slice", 1, "+ to the API server: 8443/TCP", note},
		{"diff deny webhook", 1, "+ from the API server: 9443/TCP", ""},
		{"diff api api-443 -f apps", 0, "Nothing changes.", ""},
		{"diff no-egress names", 1, "+ to *.example.org: 443/TCP", ""},
		{"diff api no-egress -f apps --flows api-used", 1, "3 times", ""},
	} {
		code, stdout, stderr := runKith(t, strings.Fields("policy "+tt.args)...)
		if all := stderr + stdout; code != tt.code || !strings.Contains(all, tt.want) || tt.unwanted != "" && strings.Contains(all, tt.unwanted) {
			t.Errorf("%s: exit %d, want %d with %q and without %q\n%s", tt.args, code, tt.code, tt.want, tt.unwanted, all)
		}
	}
}
