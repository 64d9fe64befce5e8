package manifest

import (
	"strings"
	"testing"
)

func TestPlaceholderInUnevaluatedKindIsANote(t *testing.T) {
	const firewall, gateway = "kind: NodeFirewall, metadata: {name: a}, spec: ", "kind: EgressGateway, metadata: {name: a}, spec: "
	rule := func(fields string) string { return firewall + "{nodeSelector: {}, ingress: [{" + fields + "}]}" }
	route := func(fields string) string {
		return gateway + "{subject: {namespaces: {}}, nodes: [n1], " + fields + "}"
	}
	for object, wantError := range map[string]string{
		rule(`from: ["${A}", "${B:=10.0.0.0/8}", "$C/32", "$(D)", "{{ e }}", "<path:f#g>"]`):        "",
		rule(`from: "${LIST}", ports: [{port: "${PORT}", protocol: "${PROTOCOL}"}]`):                "",
		firewall + `{nodeSelector: {matchLabels: {pool: "${POOL}"}}, management: {from: ["${A}"]}}`: "",
		route(`destinations: ["2001:db8::/32"], addresses: ["${IP}"], priority: "${N}"`):            "",
		route(`destinations: "${LIST}", except: [$A], addresses: [192.0.2.1], probeTargets: [$B]`):  "",

		`kind: NodeFirewall, metadata: {name: $A, labels: {a: $B}, annotations: {kith.network/mode: $C}}, spec: {nodeSelector: {}}`: "",
		gateway + `{subject: {namespaces: {matchLabels: {a: $A}}}, nodes: $B, destinations: [$C], addresses: [$D]}`:                 "",

		rule(`from: [` + strings.Repeat("$A, ", 30) + `10.0.0.0/33]`): "from[30]",
		rule(`form: [$A]`):                      "unknown field",
		firewall + `{management: {from: [$A]}}`: "spec.nodeSelector",
		`kind: NodeFirewall, metadata: {name: $A}, spec: {nodeSelector: 1}`: "spec.nodeSelector",
		route(`destinations: [$A, 10.0.0.0/33], addresses: [$B]`):           "destinations[1]",
		route(`destinations: [$A], addresses: [$B], priorty: $C`):           "unknown field",
	} {
		text := "--- {apiVersion: kith.network/v1alpha1, " + object + "}"
		found, err := Read(Source{Paths: []string{"-"}, Stdin: strings.NewReader(text)})
		switch {
		case wantError != "":
			if err == nil || !strings.Contains(err.Error(), wantError) || strings.Contains(err.Error(), `"$`) {
				t.Errorf("%s: got the error %v, want only %q", object, err, wantError)
			}
		case err != nil || !strings.Contains(strings.Join(found.Notes, "\n"), "objects with placeholders"):
			t.Errorf("%s: got the error %v and the notes %q, want only a note", object, err, found.Notes)
		}
		if _, err := Read(Source{Paths: []string{"-"}, Stdin: strings.NewReader(text), NodeFirewalls: true}); err == nil {
			t.Errorf("%s: got no error with Source.NodeFirewalls, want one", object)
		}
	}
}
