package manifest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/matrix"
)

// readText reads manifests from a string.
func readText(text string) (Manifests, error) {
	return Read(Source{Paths: []string{"-"}, Stdin: strings.NewReader(text), PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}})
}

func mustRead(t *testing.T, text string) Manifests {
	t.Helper()
	found, err := readText(text)
	if err != nil {
		t.Fatal(err)
	}
	return found
}

// TestValidationErrorsIncludeLineAndField checks that each kind of invalid manifest is rejected with its line and
// field.
func TestValidationErrorsIncludeLineAndField(t *testing.T) {
	const np = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: p, namespace: m}\n"
	const cnp = "apiVersion: policy.networking.k8s.io/v1beta1\nkind: ClusterNetworkPolicy\nmetadata: {name: p}\nspec:\n  tier: Admin\n  priority: 1\n"
	const pod = "apiVersion: v1\nkind: Pod\n"
	tests := []struct{ name, text, want string }{
		{"invalid YAML", "a: b\n c: d\n", ":2: not YAML"},
		{"document is not an object", "- a\n", ":1: is a list, want an object"},
		{"no kind", "\napiVersion: v1\n", ":2: kind: is missing"},
		{"no version", "kind: Pod\n", ":1: apiVersion: is missing"},
		{"no name", pod + "metadata: {}\n", ":3: Pod: metadata.name: is missing"},
		{"no metadata", pod, ":1: Pod: metadata.name: is missing"},
		{"invalid name", pod + "metadata:\n  name: A b\n", ":4: Pod A b: metadata.name: a lowercase RFC 1123 subdomain"},
		{"invalid namespace", pod + "metadata:\n  name: a\n  namespace: b.c\n", ":5: Pod b.c/a: metadata.namespace: "},
		{"invalid label key", pod + "metadata:\n  name: a\n  labels:\n    ok: fine\n    a/b/c: d\n", `:7: Pod a: metadata.labels: a/b/c: a valid label key`},
		{"invalid label value", pod + "metadata:\n  name: a\n  labels:\n    app: a-\n", `:6: Pod a: metadata.labels: app: a valid label`},
		{"label that is a number", pod + "metadata:\n  name: a\n  labels:\n    app: 1\n", ":6: Pod a: metadata.labels.app: is a number, want a string: quote it"},
		{"label that is yes", pod + "metadata:\n  name: a\n  labels:\n    app: yes\n", ":6: Pod a: metadata.labels.app: is a boolean, want a string: quote it"},
		{"invalid pod IP", pod + "metadata: {name: a}\nstatus:\n  podIP: 10.0.0.256\n", `:5: Pod a: status.podIP: is not an address`},
		{"invalid second pod IP", pod + "metadata: {name: a}\nstatus:\n  podIPs:\n  - ip: 10.0.0.2\n  - ip: x\n", `:7: Pod a: status.podIPs[1].ip: is not an address`},
		{"wrong type", pod + "metadata: {name: a}\nspec:\n  hostNetwork: 1\n", ":5: Pod a: spec.hostNetwork: is a number, want true or false"},
		{"list for mapping", pod + "metadata: {name: a}\nspec: []\n", ":4: Pod a: spec: is a list, want a mapping"},
		{"mapping for list", pod + "metadata: {name: a}\nspec:\n  containers: {}\n", ":5: Pod a: spec.containers: is a mapping, want a list"},
		{"integer overflow", pod + "metadata: {name: a}\nspec:\n  containers:\n  - ports:\n    - containerPort: 99999999999\n", ":7: Pod a: spec.containers[0].ports[0].containerPort: is a number, want an integer"},
		{"duplicate object", pod + "metadata: {name: a}\n---\n" + pod + "metadata: {name: a, labels: {b: c}}\n", ":5: Pod a: is already defined at standard input:1"},
		{"duplicate object in the default namespace", "{apiVersion: v1, kind: Pod, metadata: {name: a, namespace: default}}\n---\n" + pod + "metadata: {name: a}\n", ":3: Pod a: is already defined at standard input:1"},
		{"duplicate cluster-scoped object", "{apiVersion: v1, kind: Node, metadata: {name: a}}\n---\n{apiVersion: v1, kind: Node, metadata: {name: a, namespace: b}}\n", ":3: Node b/a: is already defined at standard input:1"},
		{"duplicate key", np + "spec:\n  podSelector: {}\n  podSelector: {}\n", ":6: NetworkPolicy m/p: spec.podSelector: is already defined on line 5"},
		{"invalid pod CIDR of a node", "apiVersion: v1\nkind: Node\nmetadata: {name: a}\nspec:\n  podCIDRs:\n  - 10.0.0.0\n", `:6: Node a: spec.podCIDRs[0]: is not a CIDR`},
		{"invalid node address", "apiVersion: v1\nkind: Node\nmetadata: {name: a}\nstatus:\n  addresses:\n  - {type: Hostname, address: a}\n  - {type: ExternalIP, address: a}\n", `:7: Node a: status.addresses[1].address: is not an address`},
		{"unknown field", np + "spec:\n  podselector: {}\n", ":5: NetworkPolicy m/p: spec.podselector: unknown field; did you mean podSelector?"},
		{"unknown nested field", np + "spec:\n  ingress:\n  - from:\n    - podSelectors: {}\n", ":7: NetworkPolicy m/p: spec.ingress[0].from[0].podSelectors: unknown field; valid fields: ipBlock, namespaceSelector, podSelector"},
		{"unknown top-level field", np + "spec: {}\nstatus: {any: 1}\nmeta: {}\n", ":6: NetworkPolicy m/p: meta: unknown field"},
		{"unsupported policy API version", "apiVersion: networking.k8s.io/v1beta1\nkind: NetworkPolicy\n", ":1: NetworkPolicy: apiVersion: networking.k8s.io/v1beta1 NetworkPolicy is not a supported policy type"},
		{"unsupported AdminNetworkPolicy", "kind: AdminNetworkPolicy\napiVersion: policy.networking.k8s.io/v1alpha1\n", ":2: AdminNetworkPolicy: apiVersion: policy.networking.k8s.io/v1alpha1 AdminNetworkPolicy is not a supported policy type"},
		{"invalid CIDR", np + "spec:\n  egress:\n  - to:\n    - ipBlock:\n        cidr: 10.0.0.0/33\n", `:8: NetworkPolicy m/p: spec.egress[0].to[0].ipBlock.cidr: "10.0.0.0/33" is not an address range`},
		{"except outside the CIDR", np + "spec:\n  egress:\n  - to:\n    - ipBlock:\n        cidr: 10.0.0.0/8\n        except:\n        - 10.1.0.0/16\n        - 11.0.0.0/16\n", ":11: NetworkPolicy m/p: spec.egress[0].to[0].ipBlock.except[1]: 11.0.0.0/16 is not within 10.0.0.0/8"},
		{"invalid selector operator", np + "spec:\n  podSelector:\n    matchExpressions: [{key: a, operator: Like}]\n", `:6: NetworkPolicy m/p: spec.podSelector.matchExpressions[0]: "Like" is not a valid label selector operator`},
		{"invalid policy type", np + "spec:\n  policyTypes:\n  - Ingress\n  - Egres\n", `:7: NetworkPolicy m/p: spec.policyTypes[1]: "Egres" is not a policy type`},
		{"boolean as port", np + "spec:\n  ingress:\n  - ports:\n    - port: true\n", ":7: NetworkPolicy m/p: spec.ingress[0].ports[0].port: is true, which YAML parses as a boolean, want a number, or a name in quotes"},
		{"endPort below port", np + "spec:\n  ingress:\n  - ports:\n    - {port: 9, endPort: 8}\n", ":7: NetworkPolicy m/p: spec.ingress[0].ports[0].endPort: 8 is below port 9"},
		{"ClusterNetworkPolicy without priority", "apiVersion: policy.networking.k8s.io/v1beta1\nkind: ClusterNetworkPolicy\nmetadata: {name: p}\nspec:\n  tier: Admin\n  subject: {namespaces: {}}\n", ":4: ClusterNetworkPolicy p: spec.priority: is missing"},
		{"invalid action", cnp + "  subject: {namespaces: {}}\n  ingress:\n  - action: Allow\n    from: [{namespaces: {}}]\n", `:9: ClusterNetworkPolicy p: spec.ingress[0].action: "Allow" is not an action`},
		{"missing action", cnp + "  subject: {namespaces: {}}\n  ingress:\n  - from: [{namespaces: {}}]\n", ":9: ClusterNetworkPolicy p: spec.ingress[0].action: "},
		{"priority above the maximum", strings.Replace(cnp, "priority: 1", "priority: 1001", 1) + "  subject: {namespaces: {}}\n", ":6: ClusterNetworkPolicy p: spec.priority: is 1001, at most 1000"},
		{"negative priority", strings.Replace(cnp, "priority: 1", "priority: -5", 1) + "  subject: {namespaces: {}}\n", ":6: ClusterNetworkPolicy p: spec.priority: is -5, at least 0"},
		{"too many rules", cnp + "  subject: {namespaces: {}}\n  egress:\n" + strings.Repeat("  - {action: Deny, to: [{nodes: {}}]}\n", 26), ":8: ClusterNetworkPolicy p: spec.egress: has 26 entries, at most 25"},
		{"too many peers", cnp + "  subject: {namespaces: {}}\n  egress:\n  - action: Deny\n    to:\n" + strings.Repeat("    - {nodes: {}}\n", 26), ":10: ClusterNetworkPolicy p: spec.egress[0].to: has 26 entries, at most 25"},
		{"rule name too long", cnp + "  subject: {namespaces: {}}\n  ingress:\n  - action: Deny\n    name: " + strings.Repeat("é", 101) + "\n    from: [{namespaces: {}}]\n", ":10: ClusterNetworkPolicy p: spec.ingress[0].name: has 101 characters, at most 100"},
		{"empty protocols list", cnp + "  subject: {namespaces: {}}\n  ingress:\n  - action: Deny\n    from: [{namespaces: {}}]\n    protocols: []\n", ":11: ClusterNetworkPolicy p: spec.ingress[0].protocols: has 0 entries, at least 1"},
		{"missing podSelector", cnp + "  subject:\n    pods: {namespaceSelector: {}}\n", ":8: ClusterNetworkPolicy p: spec.subject.pods.podSelector: is missing"},
		{"duplicate network", cnp + "  subject: {namespaces: {}}\n  egress:\n  - action: Deny\n    to:\n    - networks: [10.0.0.0/8, 10.0.0.0/8]\n", `:11: ClusterNetworkPolicy p: spec.egress[0].to[0].networks[1]: "10.0.0.0/8" is a duplicate entry`},
		{"in a list", "apiVersion: v1\nkind: List\nitems:\n- kind: Pod\n  apiVersion: v1\n  metadata: {name: a}\n  status: {podIP: x}\n", `:7: Pod a: status.podIP: is not an address`},
		{"in a typed list", "apiVersion: v1\nkind: PodList\nitems:\n- metadata: {name: a}\n  status: {podIP: x}\n", `:5: Pod a: status.podIP: is not an address`},
		{"in a JSON list", "{\n \"items\": [\n {\"metadata\": {\"name\": \"a\"}},\n\n {\n\"metadata\":\n{\"name\": 7}}],\n \"kind\": \"PodList\", \"apiVersion\": \"v1\"}", ":7: Pod: metadata.name: is a number, want a string"},
		{"in a list in the second document", "a: b\n---\napiVersion: v1\n# c\nitems:\n# d\n- metadata: {name: a}\n- metadata:\n    name: 7\nkind: PodList\n", ":9: Pod: metadata.name: is a number, want a string"},
		{"invalid YAML in a list", "apiVersion: v1\nitems:\n- metadata: {name: a}\n- metadata:\n    name: [\nkind: PodList\n", ":5: not YAML"},
		{"items is not a list", "apiVersion: v1\nkind: List\nitems: {}\n", ":3: items: is a mapping, want a list (not an alias)"},
		{"list item is not an object", "apiVersion: v1\nkind: List\nitems:\n- x\n", `:4: is a string, want an object`},
		{"in JSON", "{\n\"apiVersion\": \"v1\",\n\"kind\": \"Pod\",\n\"metadata\": {\"name\": 7}}", ":4: Pod: metadata.name: is a number, want a string"},
		{"in the second document", "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\n---\n---\n# nothing\n---\napiVersion: v1\nkind: Pod\n", ":8: Pod: metadata.name: is missing"},
		{"top-level field that only defines an anchor", "x: &x {name: a}\napiVersion: v1\nkind: Pod\nmetadata:\n  <<: *x\n", ":1: Pod a: x: unknown field"},
		{"merge of a scalar", pod + "metadata:\n  <<: x\n  name: a\n", `:4: merges a string, want a mapping`},
		{"merge of a list with a non-mapping", pod + "metadata:\n  <<: [{name: a}, [x]]\n", ":4: merges a list, want a mapping"},
		{"merge into itself", pod + "metadata: &m\n  name: a\n  <<: *m\n", ":3: is merged into itself"},
		{"invalid value in a merged mapping", pod + "metadata: {name: a, labels: {<<: {app: 1}}}\n", ":3: Pod a: metadata.labels.app: is a number, want a string"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			_, err := readText(tt.text)
			if err == nil || !strings.Contains(err.Error(), "standard input"+tt.want) {
				t.Errorf("got error %v, want %q", err, tt.want)
			}
		})
	}
}

// TestAliasExpansionIsBounded checks that a small text whose aliases expand enormously is rejected, and that ordinary
// aliases work.
func TestAliasExpansionIsBounded(t *testing.T) {
	text := "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\nspec:\n  containers:\n  - &c\n    env: &e [" + strings.Repeat("{name: x},", 1000) + "]\n"
	text += strings.Repeat("  - *c\n", 1000)
	if _, err := readText(text); err == nil || strings.Count(err.Error(), "YAML aliases expand to too many values") != 1 {
		t.Errorf("error %v", err)
	}
	found := mustRead(t, "apiVersion: v1\nkind: Pod\nmetadata:\n  name: a\n  labels: &l {app: b}\n---\napiVersion: v1\nkind: Pod\nmetadata: &m\n  name: c\n  annotations: &x {d: e}\n  labels: *x\n")
	if got := found.Endpoints[1].Labels["d"]; got != "e" {
		t.Errorf("got aliased label %q, want e", got)
	}
}

const allKindsYAML = `
apiVersion: v1
kind: Namespace
metadata: {name: a, labels: {team: x}}
---
apiVersion: v1
kind: Node
metadata: {name: one, labels: {zone: z}}
spec: {podCIDRs: [10.244.1.0/24, "fd00:1::/64"], taints: []}
status: {addresses: [{type: InternalIP, address: 192.0.2.1}, {type: Hostname, address: one}]}
---
apiVersion: v1
kind: Pod
metadata: {name: running, namespace: a, labels: {app: r}}
spec: {containers: [{name: c, image: i, ports: [{name: http, containerPort: 8080}]}], nodeName: one}
status: {phase: Running, podIP: 10.244.1.2, podIPs: [{ip: 10.244.1.2}, {ip: "fd00:1::2"}]}
---
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Pod, metadata: {name: ended, namespace: a}, status: {phase: Succeeded, podIP: 10.244.1.3}}
- {apiVersion: v1, kind: Pod, metadata: {name: placed, namespace: a}, spec: {nodeName: one}}
- {apiVersion: v1, kind: Pod, metadata: {name: nowhere}}
- {apiVersion: v1, kind: Pod, metadata: {name: host, namespace: a}, spec: {hostNetwork: true, nodeName: one}}
- {apiVersion: v1, kind: Pod, metadata: {name: lost, namespace: a}, spec: {hostNetwork: true, nodeName: gone}}
---
{"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "absent", "namespace": "a"},
 "spec": {"template": {"metadata": {"labels": {"app": "absent"}}, "spec": {"containers": [{"ports": [{"name": "web", "containerPort": 80}]}]}}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: present, namespace: a}
spec: {template: {metadata: {labels: {app: r}}}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: absent, namespace: a}
spec: {jobTemplate: {spec: {template: {metadata: {labels: {app: cron}}}}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: none, namespace: a}
spec: {replicas: 0, template: {metadata: {labels: {app: none}}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny, namespace: a}
spec: {podSelector: {}}
---
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: first}
spec:
  tier: Admin
  priority: 7
  subject: {namespaces: {}}
  ingress: [{action: Deny, from: [{namespaces: {}}]}]
---
apiVersion: v1
kind: Service
metadata: {name: s}
spec: {whatever: 1}
`

func TestManifestsOfAllKindsProduceExpectedClusterAndNotes(t *testing.T) {
	found := mustRead(t, allKindsYAML)
	prefix, addr := netip.MustParsePrefix, netip.MustParseAddr
	nodes := []policy.Node{{Name: "one", Labels: map[string]string{"zone": "z"}, PodCIDRs: []netip.Prefix{prefix("10.244.1.0/24"), prefix("fd00:1::/64")},
		Addresses: []netip.Addr{addr("192.0.2.1")}, MeshIPs: []netip.Addr{addr("10.244.1.1"), addr("fd00:1::1")}}}
	address := cmp.Comparer(func(a, b netip.Addr) bool { return a == b })
	if diff := cmp.Diff(nodes, found.Cluster.Nodes, address, cmp.Comparer(func(a, b netip.Prefix) bool { return a == b })); diff != "" {
		t.Errorf("nodes (-want +got):\n%s", diff)
	}
	var endpoints []string
	for _, e := range found.Endpoints {
		endpoints = append(endpoints, fmt.Sprint(e.Name, e.Addresses))
	}
	// A pod without a node gets an IP outside the nodes' pod CIDRs.
	want := []string{
		"a/absent[10.244.0.1]", "a/absent-deployment[10.244.0.2]", "a/placed[10.244.1.3 fd00:1::3]",
		"a/running[10.244.1.2 fd00:1::2]", "default/nowhere[10.244.0.3]",
	}
	if h := found.HostNetworkEndpoints; len(h) != 2 || fmt.Sprint(h[0].Name, h[0].Addresses) != "a/host[192.0.2.1]" || fmt.Sprint(h[1].Name, h[1].Addresses) != "a/lost[]" {
		t.Errorf("hosts: %v", h)
	}
	if diff := cmp.Diff(want, endpoints); diff != "" {
		t.Errorf("ends (-want +got):\n%s", diff)
	}
	if diff := cmp.Diff([]identity.Namespace{{Name: "a", Labels: map[string]string{"team": "x"}}, {Name: "default"}}, found.Cluster.Namespaces); diff != "" {
		t.Errorf("namespaces (-want +got):\n%s", diff)
	}
	var policies []string
	for _, p := range found.Cluster.Policies {
		policies = append(policies, fmt.Sprint(p.Tier, " ", p.Key()))
	}
	if diff := cmp.Diff([]string{"NetworkPolicy a/deny", "Admin first"}, policies); diff != "" {
		t.Errorf("policies (-want +got):\n%s", diff)
	}
	notes := []string{
		"objects without metadata.namespace, assigned to namespace default (change with -n): 1",
		"workloads without pods in the input, each represented by one pod: 2",
		"workloads represented by their pods in the input: 1",
		"skipped workloads that have finished or have zero replicas: 1",
		"namespaces without a manifest, assumed to have only their name label: default",
		"pods without status.podIP, given placeholder IPs from --pod-cidr (ipBlock results may differ in the cluster): 4",
		"skipped terminated pods: 1",
		"hostNetwork pods, shown in a matrix only when selected by name: 2",
		"ignored kinds that do not affect network policy: Service 1",
	}
	if diff := cmp.Diff(notes, found.Notes); diff != "" {
		t.Errorf("notes (-want +got):\n%s", diff)
	}
}

// TestOrderOfFilesDoesNotMatter checks that the same documents give the same cluster, in any order and split over any
// files.
func TestOrderOfFilesDoesNotMatter(t *testing.T) {
	documents := regexp.MustCompile(`(?m)^---$`).Split(allKindsYAML, -1)
	want := mustRead(t, allKindsYAML)
	r := rand.New(rand.NewPCG(testscale.Seed(t, 1), 1))
	for range 20 {
		dir := t.TempDir()
		r.Shuffle(len(documents), func(i, j int) { documents[i], documents[j] = documents[j], documents[i] })
		for i, d := range documents {
			writeFile(t, filepath.Join(dir, fmt.Sprint(i%3), fmt.Sprint(i, ".yml")), d)
		}
		got, err := Read(Source{Paths: []string{dir, dir + "/0"}, PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}})
		if err != nil {
			t.Fatal(err)
		}
		same := cmp.Options{
			cmp.Comparer(func(a, b labels.Selector) bool { return fmt.Sprint(a) == fmt.Sprint(b) }),
			cmpopts.EquateComparable(netip.Addr{}, netip.AddrPort{}, netip.Prefix{}), cmp.AllowUnexported(matrix.Endpoint{}),
		}
		if diff := cmp.Diff(want, got, same); diff != "" {
			t.Fatalf("(-want +got):\n%s", diff)
		}
	}
}

func writeFile(t *testing.T, file, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

// TestDirectoryWalkSkipsHiddenAndNonManifestFiles checks that a directory is read recursively, except for hidden files
// and files whose extension is not .yaml, .yml or .json.
func TestDirectoryWalkSkipsHiddenAndNonManifestFiles(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"a.yaml", "b/c.json", "b/d.yml", "b/.hidden.yaml", ".git/e.yaml", "README.md"} {
		writeFile(t, filepath.Join(dir, name), "")
	}
	files, err := listFiles([]string{dir, filepath.Join(dir, "b", "c.json"), filepath.Join(dir, "README.md"), "-"})
	for i := range files {
		files[i].name = strings.TrimPrefix(files[i].name, dir+"/")
	}
	if want := []inputFile{{name: "a.yaml", inDirectory: true}, {name: "b/c.json"}, {name: "b/d.yml", inDirectory: true}, {name: "README.md"}, {name: "-"}}; err != nil || !slices.Equal(files, want) {
		t.Errorf("%v, %v, want %v", files, err, want)
	}
	for _, paths := range [][]string{{dir + "/nothing"}, {dir + "/.git/none"}, {t.TempDir()}} {
		if _, err := Read(Source{Paths: paths}); err == nil {
			t.Errorf("%v: no error", paths)
		}
	}
}

// TestNonManifestsInDirectoryAreSkipped checks that documents that are not manifests are skipped with a note, unless
// their file is named explicitly, and that a symbolic link to a directory is followed.
func TestNonManifestsInDirectoryAreSkipped(t *testing.T) {
	dir := t.TempDir()
	writeFile(t, dir+"/real/pod.yaml", "{apiVersion: v1, kind: Pod, metadata: {name: a}}\n")
	others := []string{"Chart.yaml:2", "patch.json:1", "text.yaml:1", "values.yaml:3"}
	writeFile(t, dir+"/real/Chart.yaml", "\napiVersion: v2\nname: shop\n")
	writeFile(t, dir+"/real/patch.json", `[{"op": "replace", "path": "/spec/replicas", "value": 2}]`)
	writeFile(t, dir+"/real/text.yaml", "text\n")
	writeFile(t, dir+"/real/values.yaml", "{apiVersion: v1, kind: Service, metadata: {name: a}}\n---\nkind: DaemonSet\n")
	if err := os.Symlink("real", dir+"/link"); err != nil {
		t.Fatal(err)
	}
	cidrs := []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}
	for _, path := range []string{dir + "/real", dir + "/link", dir + "/link/"} {
		found, err := Read(Source{Paths: []string{path}, PodCIDRs: cidrs})
		if err != nil {
			t.Fatal(err)
		}
		for i := range others {
			others[i] = filepath.Join(path, filepath.Base(others[i]))
		}
		if want := "skipped documents without kind or apiVersion: " + strings.Join(others, ", "); len(found.Endpoints) != 1 || !slices.Contains(found.Notes, want) {
			t.Errorf("%s: ends %v, notes %q, want %q", path, found.Endpoints, found.Notes, want)
		}
	}
	for _, name := range []string{"Chart.yaml", "patch.json", "text.yaml", "values.yaml"} {
		if _, err := Read(Source{Paths: []string{dir + "/real", dir + "/real/" + name}, PodCIDRs: cidrs}); err == nil {
			t.Errorf("%s was named explicitly: got no error, want one", name)
		}
	}
	for _, text := range []string{"apiVersion: networking.k8s.io/v1\n", "kind: ClusterNetworkPolicy\n", "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\n"} {
		writeFile(t, dir+"/real/policy.yaml", text)
		if _, err := Read(Source{Paths: []string{dir}, PodCIDRs: cidrs}); err == nil {
			t.Errorf("an invalid policy in a directory was skipped: %s", text)
		}
	}
}

func TestExhaustedPodCIDRIsAnError(t *testing.T) {
	text := ""
	for i := range 4 {
		text += fmt.Sprintf("---\n{apiVersion: v1, kind: Pod, metadata: {name: p%d}}\n", i)
	}
	source := Source{Paths: []string{"-"}, Stdin: strings.NewReader(text), PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/30")}}
	if _, err := Read(source); err == nil || !strings.Contains(err.Error(), "assign an IP to pod default/p3: no free address in [10.0.0.0/30]") {
		t.Errorf("error %v", err)
	}
}

// TestReusedIPBelongsToNewerPod checks that, if two pods have the same IP, it belongs to the newer pod, as it does in
// the datapath.
func TestReusedIPBelongsToNewerPod(t *testing.T) {
	found := mustRead(t, `
{apiVersion: v1, kind: Pod, metadata: {name: new, creationTimestamp: "2026-01-02T00:00:00Z"}, status: {podIP: 10.0.0.1}}
---
{apiVersion: v1, kind: Pod, metadata: {name: old, creationTimestamp: "2026-01-01T00:00:00Z"}, status: {podIP: 10.0.0.1}}
`)
	if len(found.Endpoints) != 1 || found.Endpoints[0].Name != "default/new" || !slices.Contains(found.Notes, "pod default/old is skipped because a newer pod has its IP") {
		t.Errorf("ends %v, notes %q", found.Endpoints, found.Notes)
	}
}

// TestListsAreSplitOnlyWhereSafe checks how a file is split into separately parsed chunks, by comparing the line at
// which each chunk starts. A Kubernetes List must stay whole if splitting it into items could change its meaning.
func TestListsAreSplitOnlyWhereSafe(t *testing.T) {
	tests := []struct {
		name, text string
		lines      []int
	}{
		{"documents", "a: b\n--- # c\nd: e\n---\n", []int{0, 1, 3}},
		{"directive", "%YAML 1.2\n---\na: b\n---\nc: d\n", []int{0}},
		{"list", "apiVersion: v1\nitems:\n- a: b\n  c: |\n    - d\n- e: f\nkind: List\nmetadata: {}\n", []int{2, 5}},
		{"list with a comment", "apiVersion: v1\nkind: List\nitems:\n# c\n- a: b\n", []int{4}},
		{"items in an object that is not a List", "apiVersion: v1\nitems:\n- a: b\nkind: Pod\n", []int{0}},
		{"indented", "apiVersion: v1\nkind: List\nitems:\n  - a: b\n", []int{0}},
		{"anchor", "apiVersion: v1\nkind: List\nitems:\n- a: &x b\n- a: *x\n", []int{0}},
		{"item whose dash is on its own line", "apiVersion: v1\nkind: List\nitems:\n- a: b\n-\n  a: b\n", []int{0}},
		{"JSON", "{\"kind\": \"List\",\n\"apiVersion\": \"v1\", \"items\": [\n{}, {},\n {}]}", []int{2, 2, 3}},
		{"JSON list followed by another object", "{\"kind\": \"List\", \"apiVersion\": \"v1\", \"items\": [{}]}\n{}", []int{0, 1}},
		{"JSON list followed by YAML", "{\"kind\": \"List\", \"apiVersion\": \"v1\", \"items\": [{}]}\n{a: b}", []int{0}},
		{"list with items twice", "apiVersion: v1\nkind: List\nitems:\n- a: b\nitems:\n- c: d\n", []int{0}},
		{"list with its kind twice", "apiVersion: v1\nkind: List\nkind: List\nitems:\n- a: b\n", []int{0}},
		{"JSON with items twice", "{\"kind\": \"List\", \"apiVersion\": \"v1\", \"items\": [{}], \"items\": []}", []int{0}},
	}
	for _, tt := range tests {
		var lines []int
		for c := range splitChunks([]byte(tt.text)) {
			lines = append(lines, c.lineOffset)
		}
		if !slices.Equal(lines, tt.lines) {
			t.Errorf("%s: got lines %v, want %v", tt.name, lines, tt.lines)
		}
	}
}

// TestUnknownPodFieldCausesNoteInsteadOfError checks that a field that a newer API server may have added to a pod is
// accepted.
func TestUnknownPodFieldCausesNoteInsteadOfError(t *testing.T) {
	found := mustRead(t, "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\nspec:\n  containers:\n  - {name: a}\n  - {name: b, novelty: 1}\n")
	if want := "standard input:7: ignored unknown field Pod spec.containers[].novelty"; !slices.Contains(found.Notes, want) {
		t.Errorf("notes %q, want %q", found.Notes, want)
	}
}

// FuzzRead checks that every validation error has a line number, and that policies can be evaluated for whatever input
// Read accepts.
func FuzzRead(f *testing.F) {
	f.Add(allKindsYAML)
	for _, file := range []string{"../../examples/policies.yaml", "../../deploy/kith.yaml"} {
		text, err := os.ReadFile(file)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(string(text))
	}
	f.Add("a: &a [*a]\napiVersion: v1\nkind: Pod\nmetadata: *a")
	f.Add("apiVersion: v1\nkind: List\nitems: &y [&x {apiVersion: v1, kind: List, items: [*x]}]")
	f.Add("apiVersion: v1\nkind: List\nitems: &x [{apiVersion: v1, kind: List, items: *x}]")
	f.Add("x: &x [*x]\napiVersion: v1\nkind: Pod\nmetadata: &m {name: a, <<: [*x, *m, {<<: *x}], labels: {<<: *m}}")
	f.Add("apiVersion: v1\nkind: Pod\nmetadata: {name: a, creationTimestamp: {a: *b}, ? [a] : b}\nspec: {containers: [{resources: {limits: {cpu: 1}}}]}")
	f.Fuzz(func(t *testing.T, text string) {
		found, err := readText(text)
		if err != nil {
			var m *ValidationError
			if errors.As(err, &m) && m.Line < 1 {
				t.Errorf("mistake without a line: %v", m)
			}
			return
		}
		for _, e := range found.Endpoints {
			if len(e.Addresses) == 0 {
				t.Errorf("%s has no address", e.Name)
			}
			flow := policy.Flow{Source: e.Addresses[0], Destination: found.Endpoints[0].Addresses[0], Protocol: identity.TCP, Port: 80}
			policy.Decide(found.Cluster, flow)
		}
	})
}

// BenchmarkRead reads 10,000 pods and 1,000 policies.
func BenchmarkRead(b *testing.B) {
	var text strings.Builder
	for i := range 10_000 {
		fmt.Fprintf(&text, "---\napiVersion: v1\nkind: Pod\nmetadata:\n  name: pod%d\n  namespace: ns%d\n  labels: {app: app%d, part: shop}\n", i, i%50, i/50%10)
		fmt.Fprintf(&text, "spec:\n  nodeName: node%d\n  containers:\n  - name: main\n    image: example.com/app:v1\n    ports:\n    - {name: http, containerPort: 8080}\n", i%100)
		fmt.Fprintf(&text, "status:\n  phase: Running\n  podIP: 10.244.%d.%d\n", i/200, i%200+2)
	}
	for i := range 1_000 {
		fmt.Fprintf(&text, "---\napiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: p%d, namespace: ns%d}\n", i, i%50)
		fmt.Fprintf(&text, "spec:\n  podSelector: {matchLabels: {app: app%d}}\n  ingress:\n  - from: [{podSelector: {matchLabels: {app: app%d}}}]\n", i/50%10, i%10)
	}
	b.SetBytes(int64(text.Len()))
	for b.Loop() {
		found, err := readText(text.String())
		if err != nil || len(found.Endpoints) != 10_000 || len(found.Cluster.Policies) != 1_000 {
			b.Fatal(len(found.Endpoints), err)
		}
	}
}

// TestObjectsWithoutNamespaceGetDefaultNamespace checks that an object without a namespace gets Source.Namespace, or
// else "default". In the latter case, a note warns about it if other objects are in a different namespace.
func TestObjectsWithoutNamespaceGetDefaultNamespace(t *testing.T) {
	const here, elsewhere = "{apiVersion: v1, kind: Pod, metadata: {name: a}}\n---\n", "{apiVersion: v1, kind: Pod, metadata: {name: b, namespace: m}}\n"
	const note = "objects without metadata.namespace, assigned to namespace default (change with -n): 1"
	for _, tt := range []struct {
		text, namespace, pod string
		wantNote             bool
	}{
		{here, "", "default/a", false}, {here + elsewhere, "", "default/a", true}, {here + elsewhere, "z", "z/a", false},
	} {
		found, err := Read(Source{Paths: []string{"-"}, Stdin: strings.NewReader(tt.text), PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}, Namespace: tt.namespace})
		if err != nil {
			t.Fatal(err)
		}
		named := slices.ContainsFunc(found.Endpoints, func(e matrix.Endpoint) bool { return e.Name == tt.pod })
		if noted := slices.Contains(found.Notes, note); !named || noted != tt.wantNote {
			t.Errorf("-n %q: ends %v, notes %q", tt.namespace, found.Endpoints, found.Notes)
		}
	}
}

// TestAuditedPoliciesAreNotEnforced checks that policies in audit mode are listed in a note, and that a policy with an
// unknown mode is enforced.
func TestAuditedPoliciesAreNotEnforced(t *testing.T) {
	const mode = "annotations: {kith.network/mode: %s}"
	policy := func(namespace, name, mode string) string {
		return fmt.Sprintf("---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {namespace: %s, name: %s, %s}, spec: {podSelector: {}}}\n", namespace, name, mode)
	}
	found := mustRead(t, fmt.Sprintf("{apiVersion: v1, kind: Namespace, metadata: {name: b, "+mode+"}}\n---\n{apiVersion: v1, kind: Pod, metadata: {name: p, namespace: a}}\n", "audit")+
		policy("a", "holds", "")+policy("a", "tried", fmt.Sprintf(mode, "audit"))+policy("a", "typo", fmt.Sprintf(mode, "audti"))+policy("b", "tried", ""))
	for _, want := range []string{"policies in audit mode (not enforced): a/tried, b/tried", "enforced because kith.network/mode is neither audit nor enforce: a/typo"} {
		if !slices.Contains(found.Notes, want) {
			t.Errorf("notes %q lack %q", found.Notes, want)
		}
	}
	if c := found.Cluster; len(c.Policies) != 2 || len(c.Audited) != 2 {
		t.Errorf("policies %v, audited %v", c.Policies, c.Audited)
	}
}

// TestPoliciesThatSelectNoPodAreNoted checks that a note lists each policy that selects no pod, because its selector or
// namespace may be mistyped.
func TestPoliciesThatSelectNoPodAreNoted(t *testing.T) {
	policy := func(namespace, name, selector string) string {
		return fmt.Sprintf("---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {namespace: %s, name: %s}, spec: {podSelector: {matchLabels: {%s}}}}\n", namespace, name, selector)
	}
	found := mustRead(t, "{apiVersion: v1, kind: Namespace, metadata: {name: m}}\n---\n{apiVersion: v1, kind: Pod, metadata: {name: a, namespace: z, labels: {app: a}}}\n---\n"+
		"{apiVersion: v1, kind: Pod, metadata: {name: h, namespace: z, labels: {app: h}}, spec: {hostNetwork: true}}\n"+
		policy("z", "holds", "app: a")+policy("z", "none", "app: b")+policy("z", "node", "app: h")+policy("m", "empty", "")+policy("o", "nowhere", "app: a")+
		"---\n{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: c}, spec: {tier: Admin, priority: 1, subject: {namespaces: {matchLabels: {a: b}}}}}\n")
	for _, want := range []string{"policies whose namespace has no Namespace object or pod in the input: o/nowhere", "policies that select no pod in the input: c, m/empty, z/node, z/none"} {
		if !slices.Contains(found.Notes, want) {
			t.Errorf("notes %q lack %q", found.Notes, want)
		}
	}
}
