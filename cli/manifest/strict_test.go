package manifest

import (
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/policy/lint"
)

// TestExactlyTheExpectedErrorsAreReported checks that each invalid manifest produces all of its expected errors, with
// line numbers, and no other errors.
func TestExactlyTheExpectedErrorsAreReported(t *testing.T) {
	const np = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: p, namespace: m}\nspec:\n"
	const cnp = "apiVersion: policy.networking.k8s.io/v1alpha2\nkind: ClusterNetworkPolicy\nmetadata: {name: p}\nspec:\n  tier: Admin\n  priority: 1\n"
	const config = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: c}\n"
	const block = np + "  podSelector: {}\n  ingress:\n  - from:\n    - ipBlock:\n        cidr: 10.0.0.0/8\n        except:\n"
	tests := []struct {
		name, text string
		want       []string
	}{
		{"a forgotten ---", config + np + "  podSelector: {}\n", []string{
			":4: ConfigMap c: apiVersion: is already defined on line 1: is a --- missing between two objects?",
			":5: ConfigMap c: kind: is already defined on line 2: is a --- missing between two objects?",
			":6: ConfigMap c: metadata: is already defined on line 3: is a --- missing between two objects?"}},
		{"nested duplicate key in an ignored kind", "---\n" + config + "data: {a: {b: [{c: 1, c: 2}]}}\n", []string{":5: ConfigMap c: data.a.b[0].c: is already defined on line 5"}},
		{"a list with items twice", "apiVersion: v1\nkind: List\nitems:\n- {apiVersion: v1, kind: Pod, metadata: {name: a}}\nitems:\n- {apiVersion: v1, kind: Pod, metadata: {name: b}}\n", []string{":5: List: items: is already defined on line 3"}},
		{"a list with items twice, in JSON", `{"apiVersion": "v1", "kind": "List", "items": [], "items": []}`, []string{":1: List: items: is already defined on line 1"}},
		{"duplicate key in a list item", "apiVersion: v1\nkind: List\nitems:\n- " + strings.ReplaceAll(config, "\n", "\n  ") + "kind: X\n", []string{":7: ConfigMap c: kind: is already defined on line 5: is a --- missing between two objects?"}},
		{"duplicate key in an item of an unsplit list", "apiVersion: v1\nkind: List\nitems:\n  - {kind: X, apiVersion: v1, data: 1, data: 2}\n", []string{":4: X: data: is already defined on line 4"}},
		{"keys that are equal in YAML 1.1", np + "  podSelector: {matchLabels: {on: a, true: b}}\n", []string{":5: NetworkPolicy m/p: spec.podSelector.matchLabels.true: is already defined on line 5"}},
		{"kind with wrong capitalization", "apiVersion: networking.k8s.io/v1\nkind: Networkpolicy\nmetadata: {name: p}\n", []string{":1: Networkpolicy: apiVersion: networking.k8s.io/v1 Networkpolicy is not a supported policy type: " + supportedPoliciesHint}},
		{"kind with an extra letter", "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicys\n", []string{":1: NetworkPolicys: apiVersion: networking.k8s.io/v1 NetworkPolicys is not a supported policy type: " + supportedPoliciesHint}},
		{"misspelled list kind", "apiVersion: networking.k8s.io/v1\nkind: NetworkpolicyList\nitems:\n- metadata: {name: p}\n", []string{":4: Networkpolicy: apiVersion: networking.k8s.io/v1 Networkpolicy is not a supported policy type: " + supportedPoliciesHint}},
		{"List with item instead of items", "apiVersion: v1\nkind: List\nitem:\n- {kind: Pod}\n", []string{":1: items: is missing"}},
		{"NetworkPolicyList with item instead of items", "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicyList\nitem: []\n", []string{":1: items: is missing"}},
		{"no kind", "spec: {podSelector: {}}\n", []string{":1: kind: is missing"}},
		{"a template", np + "  podSelector: {matchLabels: {app: '{{ .Values.app }}'}}\n", []string{":1: " + templateProblem}},
		{"a template without quotes", np + "  podSelector: {matchLabels: {app: {{ .Values.app }}}}\n", []string{":1: " + templateProblem}},
		{"a template that is not valid YAML", "{{- if .Values.on }}\n" + np + "{{- end }}\n", []string{":1: " + templateProblem}},
		{"kustomization recognized by its kind", "apiVersion: kustomize.config.k8s.io/v1beta1\nkind: Kustomization\nresources: [a.yaml]\n", []string{":1: is a kustomization, which must be rendered first: kubectl kustomize . | kith policy … -f -"}},
		{"invalid rule in a direction that policyTypes omits", np + "  podSelector: {}\n  policyTypes: [Ingress]\n  egress:\n  - ports:\n    - port: 70000\n", []string{":9: NetworkPolicy m/p: spec.egress[0].ports[0].port: 70000 is not a port; use 1 to 65535"}},
		{"except covers the entire CIDR", block + "        - 10.0.0.0/8\n", []string{":11: NetworkPolicy m/p: spec.ingress[0].from[0].ipBlock.except[0]: 10.0.0.0/8 covers the entire cidr: use a subnet of it, or remove the ipBlock"}},
		{"CIDR with host bits set", strings.Replace(block, "10.0.0.0", "10.0.0.1", 1) + "        - 10.1.2.3/16\n", []string{
			":9: NetworkPolicy m/p: spec.ingress[0].from[0].ipBlock.cidr: 10.0.0.1/8 has host bits set, which Kubernetes 1.36 and later reject: use 10.0.0.0/8, or 10.0.0.1/32 for a single IP",
			":11: NetworkPolicy m/p: spec.ingress[0].from[0].ipBlock.except[0]: 10.1.2.3/16 has host bits set, which Kubernetes 1.36 and later reject: use 10.1.0.0/16, or 10.1.2.3/32 for a single IP"}},
		{"three policyTypes", np + "  podSelector: {}\n  policyTypes: [Ingress, Egress, Ingress]\n", []string{":6: NetworkPolicy m/p: spec.policyTypes: has 3 entries, at most 2"}},
		{"null fields in a ClusterNetworkPolicy", cnp + "  subject: {namespaces: {}}\n  ingress: null\n  egress:\n  - {action: Deny, to: [{nodes: {}}], name: ~, protocols: null}\n", []string{
			":8: ClusterNetworkPolicy p: spec.ingress: is null, which the API server rejects: omit the field or set a value",
			":10: ClusterNetworkPolicy p: spec.egress[0].name: is null, which the API server rejects: omit the field or set a value",
			":10: ClusterNetworkPolicy p: spec.egress[0].protocols: is null, which the API server rejects: omit the field or set a value"}},
		{"several errors in a NetworkPolicy", np + "  podselector: {}\n  policyTypes:\n  - Ingres\n  ingress:\n  - from: [{ipBlock: {cidr: x}}]\n    ports: [{port: 0}, {port: http_x}, {protocol: tcp}]\n", []string{
			":5: NetworkPolicy m/p: spec.podselector: unknown field; did you mean podSelector?",
			`:7: NetworkPolicy m/p: spec.policyTypes[0]: "Ingres" is not a policy type: both directions are isolated; use Ingress or Egress`,
			`:9: NetworkPolicy m/p: spec.ingress[0].from[0].ipBlock.cidr: "x" is not an address range; write an address range like 10.0.0.0/8 or fd00::/8`,
			":10: NetworkPolicy m/p: spec.ingress[0].ports[0].port: 0 is not a port; use 1 to 65535",
			`:10: NetworkPolicy m/p: spec.ingress[0].ports[1].port: "http_x" is not a valid port name: must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-); give a number, or a name`,
			`:10: NetworkPolicy m/p: spec.ingress[0].ports[2].protocol: "tcp" is not a protocol that a policy can name; use TCP, UDP or SCTP`}},
		{"several errors in a ClusterNetworkPolicy", cnp + "  ingress:\n  - action: Allow\n    from: [{namespaces: {matchLabels: {a: 1}}}]\n  - {action: Deny, from: []}\n", []string{
			":9: ClusterNetworkPolicy p: spec.ingress[0].from[0].namespaces.matchLabels.a: is the number 1, want a string: quote it",
			":4: ClusterNetworkPolicy p: spec.subject: is missing",
			`:8: ClusterNetworkPolicy p: spec.ingress[0].action: "Allow" is not an action; use Accept, Deny or Pass`,
			":10: ClusterNetworkPolicy p: spec.ingress[1].from: the list is empty; add at least one peer"}},
		{"line of an invalid label in a selector", np + "  podSelector:\n    matchLabels:\n      a: b\n      example.com/c.d: e f\n", []string{":8: NetworkPolicy m/p: spec.podSelector.matchLabels.example.com/c.d: "}},
		{"a name that is a number", "apiVersion: v1\nkind: Pod\nmetadata:\n  name: 123\n", []string{":4: Pod: metadata.name: is a number, want a string: quote it"}},
		{"invalid timestamp", "apiVersion: v1\nkind: Pod\nmetadata: {name: a, creationTimestamp: soon}\n", []string{`:3: Pod a: metadata.creationTimestamp: is a string, want a time like 2026-01-31T12:00:00Z`}},
		{"list as port", np + "  podSelector: {}\n  ingress:\n  - ports: [{port: [80]}]\n", []string{":7: NetworkPolicy m/p: spec.ingress[0].ports[0].port: is a list, want a number, or a name in quotes"}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			_, err := readText(tt.text)
			if err == nil {
				t.Fatal("got no error, want some")
			}
			got := strings.Split(err.Error(), "\n")
			same := slices.EqualFunc(got, tt.want, func(got, want string) bool { return strings.HasPrefix(got, "standard input"+want) })
			if !same {
				t.Errorf("got %d errors, want %d:\n%s\nwant\n%s", len(got), len(tt.want), err, strings.Join(tt.want, "\n"))
			}
		})
	}
}

// TestUnusualManifestsAreAcceptedWithNotes checks that input that kubectl accepts is accepted, with a note where it is
// likely to surprise.
func TestUnusualManifestsAreAcceptedWithNotes(t *testing.T) {
	const deny = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny, namespace: a}, spec: {podSelector: {}, policyTypes: [Ingress], egress: [{}]}}\n"
	const pod = `{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "namespace": "a"}}` + "\n"
	cluster := func(name, priority, action string) string {
		return "---\n{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: " + name + "}, spec: {tier: Admin, priority: " + priority + ", subject: {namespaces: {}}, ingress: [{action: " + action + ", from: [{namespaces: {}}]}]}}\n"
	}
	const open = "policies with the same tier and priority but different actions for a pod (the API leaves their order undefined; Kith sorts by name): "
	tests := []struct{ name, text, note, unwanted string }{
		{"rules in a direction that policyTypes omits", pod + "---\n" + deny, "rules that have no effect because policyTypes omits their direction: Egress of a/deny", ""},
		{"identical duplicate objects", pod + "---\n" + deny + "---\n" + pod + "---\n{kind: Pod, metadata: {namespace: a, name: p}, apiVersion: v1}\n", "ignored identical duplicates of objects: 2", ""},
		{"concatenated JSON objects", pod + pod + strings.ReplaceAll(pod, `"p"`, `"q"`), "ignored identical duplicates of objects: 1", ""},
		{"ignored kinds", pod + "---\n{apiVersion: v1, kind: Secret}\n---\n{apiVersion: v1, kind: Secret}\n---\n{apiVersion: v1, kind: ConfigMap}\n", "ignored kinds that do not affect network policy: ConfigMap 1, Secret 2", ""},
		{"template syntax meant for other programs", pod + "---\n{apiVersion: v1, kind: ConfigMap, data: {a: '{{ .Values.x }}'}}\n---\n{apiVersion: v1, kind: Pod, metadata: {name: q, namespace: a, annotations: {a: '{{ $labels.pod }}'}}}\n", "ignored kinds that do not affect network policy: ConfigMap 1", ""},
		{"same priority with different actions", pod + cluster("x", "1", "Deny") + cluster("z", "1", "Accept"), open + "x and z", ""},
		{"different priorities with different actions", pod + cluster("x", "1", "Deny") + cluster("z", "2", "Accept"), "", open},
		{"same priority with the same action", pod + cluster("x", "1", "Deny") + cluster("z", "1", "Deny"), "", open},
		{"a byte order mark", "\ufeff---\n" + pod, "", "passed over"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			found := mustRead(t, tt.text)
			if len(found.Endpoints) == 0 || tt.note != "" && !slices.Contains(found.Notes, tt.note) {
				t.Errorf("ends %v, notes %q, want %q", found.Endpoints, found.Notes, tt.note)
			}
			if tt.unwanted != "" && strings.Contains(strings.Join(found.Notes, "\n"), tt.unwanted) {
				t.Errorf("got notes %q, want none with %q", found.Notes, tt.unwanted)
			}
		})
	}
}

// TestIPBlocksWithClusterIPsAreNoted checks that a note warns of an ipBlock that allows the cluster's own pods or
// nodes.
func TestIPBlocksWithClusterIPsAreNoted(t *testing.T) {
	const pod = "{apiVersion: v1, kind: Pod, metadata: {name: p, namespace: a}, status: {podIP: 10.9.0.7}}\n"
	const node = "---\n{apiVersion: v1, kind: Node, metadata: {name: one}, spec: {podCIDRs: [10.8.1.0/24, 'fd00:1::/64']}, status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}}\n"
	policy := func(block string) string {
		return "---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: b, namespace: a}, spec: {podSelector: {}, ingress: [{from: [{ipBlock: {" + block + "}}]}]}}\n"
	}
	const pods, nodes = lint.PodIPBlockNote + ": a/b", lint.NodeIPBlockNote + ": a/b"
	for _, tt := range []struct {
		name, text string
		want       []string
	}{
		{"block contains a node's pod CIDR", node + policy("cidr: 10.8.0.0/16"), []string{pods}},
		{"block contains one pod's IP", policy("cidr: 10.9.0.7/32"), []string{pods}},
		{"block overlaps the placeholder pod CIDR", policy("cidr: 10.244.3.0/24"), []string{pods}},
		{"block contains a node's IP", node + policy("cidr: 192.0.2.0/24"), []string{nodes}},
		{"IPv6 pod CIDR of a node without an IPv6 address", node + policy("cidr: 'fd00:1::/64'"), []string{pods, nodes}},
		{"node's IP is excepted", node + policy("cidr: 192.0.2.0/24, except: [192.0.2.1/32]"), nil},
		{"pod CIDRs are excepted", node + policy("cidr: 10.0.0.0/8, except: [10.8.0.0/16, 10.9.0.0/16]"), nil},
		{"unrelated network", node + policy("cidr: 203.0.113.0/24"), nil},
		{"block of all addresses", node + policy("cidr: 0.0.0.0/0"), nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var got []string
			for _, note := range mustRead(t, pod+tt.text).Notes {
				if strings.Contains(note, "ipBlock") {
					got = append(got, note)
				}
			}
			if !slices.Equal(got, tt.want) {
				t.Errorf("notes %q, want %q", got, tt.want)
			}
		})
	}
}

// TestKeysAreResolvedAsYAML11 checks that mapping keys become the same strings as in kubectl, which uses YAML 1.1.
func TestKeysAreResolvedAsYAML11(t *testing.T) {
	found := mustRead(t, "apiVersion: v1\nkind: Pod\nmetadata:\n  name: a\n  labels: {on: '1', n: '2', 010: '3', 1.50: '4', \"off\": '5', yEs: '6', 0x1F: '7'}\n")
	want := map[string]string{"true": "1", "false": "2", "8": "3", "1.5": "4", "off": "5", "yEs": "6", "31": "7"}
	if got := found.Endpoints[0].Labels; len(got) != len(want) {
		t.Errorf("labels %v, want %v", got, want)
	}
	for key, value := range want {
		if found.Endpoints[0].Labels[key] != value {
			t.Errorf("labels %v, want %v", found.Endpoints[0].Labels, want)
		}
	}
}

// TestUnrenderedInputIsRejected checks that kustomizations and Helm charts are rejected, with the command that renders
// them.
func TestUnrenderedInputIsRejected(t *testing.T) {
	const pod = "{apiVersion: v1, kind: Pod, metadata: {name: a}}\n"
	dir := t.TempDir()
	for file, text := range map[string]string{
		"plain/pod.yaml":            pod,
		"plain/Chart.yaml":          "apiVersion: v2\nname: no-templates\n",
		"over/pod.yaml":             pod,
		"over/kustomization.yaml":   "namespace: b\nresources: [pod.yaml]\n",
		"deep/x/Kustomization":      "resources: [pod.yaml]\n",
		"deep/x/pod.yaml":           pod,
		"charts/c/Chart.yaml":       "apiVersion: v2\nname: c\n",
		"charts/c/templates/a.yaml": "{{ if .Values.a }}\n" + pod + "{{ end }}\n",
		"charts/pod.yaml":           pod,
	} {
		writeFile(t, filepath.Join(dir, file), text)
	}
	for path, want := range map[string]string{
		"plain":                   "",
		"over/pod.yaml":           "", // a file that is named explicitly is read as it is
		"over":                    "over/kustomization.yaml:1: is a kustomization, which must be rendered first: kubectl kustomize DIR/over | kith policy … -f -",
		"over/kustomization.yaml": "over/kustomization.yaml:1: is a kustomization, which must be rendered first: kubectl kustomize DIR/over | kith policy … -f -",
		"deep":                    "deep/x/Kustomization:1: is a kustomization, which must be rendered first: kubectl kustomize DIR/deep/x | kith policy … -f -",
		"charts":                  "charts/c/Chart.yaml:1: is a Helm chart, which must be rendered first: helm template DIR/charts/c | kith policy … -f -",
		"charts/c":                "charts/c/Chart.yaml:1: is a Helm chart, which must be rendered first: helm template DIR/charts/c | kith policy … -f -",
		"charts/c/templates":      "charts/c/templates/a.yaml:1: " + templateProblem,
	} {
		_, err := Read(Source{Paths: []string{filepath.Join(dir, path)}, PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}})
		got := ""
		if err != nil {
			got = strings.TrimPrefix(strings.ReplaceAll(err.Error(), dir, "DIR"), "DIR/")
		}
		if got != want {
			t.Errorf("%s: %q, want %q", path, got, want)
		}
	}
}
