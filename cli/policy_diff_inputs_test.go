package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// labObject returns the YAML manifest of an object in the namespace "lab". typeMeta is the apiVersion and the kind,
// separated by a space.
func labObject(typeMeta, name, spec string) string {
	version, kind, _ := strings.Cut(typeMeta, " ")
	return fmt.Sprintf("---\n{apiVersion: %s, kind: %s, metadata: {namespace: lab, name: %s}, spec: {%s}}\n", version, kind, name, spec)
}

// writeLabFiles makes a temporary directory the working directory, and fills it with the kinds of input that real
// repositories contain: manifests for the namespace "lab", flow records, and broken or unrelated files.
func writeLabFiles(t *testing.T) {
	t.Helper()
	workload := func(typeMeta, name, more string) string {
		return labObject(typeMeta, name, "template: {metadata: {labels: {run: "+name+"}}, spec: {containers: [{name: c}], "+more+"}}")
	}
	app := func(name string) string { return workload("apps/v1 Deployment", name, "") }
	np := func(name, spec string) string { return labObject("networking.k8s.io/v1 NetworkPolicy", name, spec) }
	from := func(peer string) string { return np("in", "ingress: [{from: ["+peer+"]}]") }
	apps, deny := app("front")+app("store"), np("deny", "")
	const record = `{"time":"2026-05-06T07:08:09Z","end":"egress","verdict":"allowed","protocol":"TCP","count":3,` +
		`"source":{"address":"10.244.0.1","namespace":"lab","pod":"front"},"destination":{"address":"10.244.0.2","port":80,"namespace":"lab","pod":"store"}}` + "\n"
	utf16 := func(ascii string) string { return "\xff\xfe" + strings.Join(strings.Split(ascii, ""), "\x00") + "\x00" }
	admin := func(rules string) string {
		return labObject("policy.networking.k8s.io/v1beta1 ClusterNetworkPolicy", "admin", "tier: Admin, priority: 1, subject: {namespaces: {}}, "+rules)
	}
	t.Chdir(t.TempDir())
	for name, text := range map[string]string{
		"empty": "", "apps": apps, "deny": deny, "renamed": np("isolate", ""), "extra": app("debug"),
		"team":      from("{namespaceSelector: {matchLabels: {team: ops}}}"),
		"labelled":  "{apiVersion: v1, kind: Namespace, metadata: {name: tools, labels: {team: ops}}}",
		"one":       from("{podSelector: {matchLabels: {run: front}}}"),
		"two":       from("{podSelector: {matchExpressions: [{key: run, operator: In, values: [front, batch]}]}}"),
		"no-egress": np("out", "policyTypes: [Egress]"),
		"egress":    np("more", "podSelector: {matchLabels: {run: batch}}, policyTypes: [Egress], egress: [{to: [{namespaceSelector: {}}], ports: [{port: sql}]}]"),
		"domain":    admin("egress: [{action: Accept, to: [{domainNames: ['*.example.org']}]}]"),
		"host":      app("front") + workload("apps/v1 Deployment", "store", "hostNetwork: true"),
		"scaled":    strings.ReplaceAll(apps, "template:", "replicas: 2, template:"),
		"foreign":   labObject("cilium.io/v2 CiliumNetworkPolicy", "a", "") + labObject("projectcalico.org/v3 NetworkPolicy", "b", ""),
		"managed": workload("batch/v1 Job", "seed", "") + workload("apps/v1 StatefulSet", "log", "") +
			from("{podSelector: {matchLabels: {job-name: seed}}}, {podSelector: {matchLabels: {statefulset.kubernetes.io/pod-name: log-0}}}"),
		"booleans": strings.ReplaceAll(apps, "run: front", `"on": "N"`),
		"block":    from("{ipBlock: {cidr: 10.244.0.1/32}}"),
		"custom":   workload("apps.kruise.io/v1alpha1 CloneSet", "clone", "") + labObject("example.org/v1 Pool", "pool", "groups: [{containers: [{name: c}]}]"),
		"stored":   np("old, uid: u, resourceVersion: '7'", "ingress: [{from: [{ipBlock: {cidr: 10.1.2.3/8}}]}]"),
		"rendered": workload("apps/v1 Deployment", "notify", `initContainers: [{env: [{name: A, value: '{{ include "x" .Values }}'}]}]`),
		"long":     app(strings.Repeat("a", 63)),
		"newline":  admin(`ingress: [{name: "x\nallow: y", action: Deny, from: [{namespaces: {}}]}]`),
		"used":     record, "lost": `{"node":"n","lost":12}`, "cut": record + record[:70], "used16": utf16(record), "expect16": utf16("* * 80 allow\r\n"),
		"labeled16": utf16(strings.NewReplacer(`"front"`, `"front","labels":{"on":"N"}`, `"store"`, `"store","labels":{"run":"store"}`).Replace(record)),
		"visitor":   strings.Replace(record, `"lab"`, `"other"`, 1),
		"resolved":  strings.Replace(record, `"10.244.0.2","port":80,"namespace":"lab","pod":"store"`, `"192.0.2.1","port":80,"domain":"a.example.org"`, 1),

		"repo/apps.yaml": apps, "repo/editor.json": "{\n// a: b\n\"c\": 1\n}", "repo/secret.yaml": "\x00GITCRYPT\x00\xff", "repo/values.yaml": "kind: Deployment\na: 1\na: 2\n",
		"broken/policy.yaml": deny + "}", "broken/apps.yaml": app("a") + "}", "a&b/kustomization.yaml": "", "huge": "", "comma": "[\n{},\n]\n",
	} {
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Truncate("huge", 1<<30); err != nil {
		t.Fatal(err)
	}
}

// TestPolicyCommandsHandleRealisticInputs checks that the policy commands give the right result, or state what they
// could not evaluate.
func TestPolicyCommandsHandleRealisticInputs(t *testing.T) {
	writeLabFiles(t)
	t.Setenv("COLUMNS", "70")
	for _, tt := range []struct {
		args           string
		code           int
		want, unwanted string
	}{
		{"diff deny team -f apps", 1, "all pods in namespace lab\n  + from all pods in namespaces {team=ops}: all ports\n", ""},
		{"diff deny team -o markdown", 1, "| from all pods in namespaces {team=ops} |", ""},
		{"diff one two -f apps", 1, "+ from pods {run=batch} in namespace lab: all ports\n", "front"},
		{"diff deny one -f apps", 1, "+ from lab/front", ""},
		{"diff empty egress -f no-egress", 1, "pods {run=batch} in namespace lab\n  + to all pods in all namespaces: the port named sql (TCP)\n", ""},
		{"diff empty domain -f no-egress", 1, "+ to *.example.org: all ports\n", ""},
		{"diff empty labelled -f team", 1, "+ from all pods in namespace tools: all ports\n", ""},
		{"diff deny renamed", 0, "Nothing changes.", ""},
		{"diff empty empty", 2, "contains a supported policy", ""},
		{"diff empty extra -f apps", 1, "the new workload did not exist", "Not compared"},
		{"diff apps scaled", 0, "new nodes and replicas", ""},
		{"diff apps host -f deny", 1, "lab/store\n  + from anywhere: all ports\n      ingress: it uses hostNetwork", ""},
		{"diff host apps -f deny", 1, "before: it uses hostNetwork", ""},
		{"diff - -", 2, "only one of OLD, NEW and -f", ""},
		{"diff empty extra -f apps -f block", 1, "lab/debug", "  - from"},
		{"diff empty foreign -f apps", 2, "Not compared: policies of another network plugin", "Nothing changes"},
		{"matrix -f apps foreign", 0, "does not enforce: cilium.io/v2 CiliumNetworkPolicy lab/a (foreign:2), projectcalico.org/v3 NetworkPolicy lab/b (foreign:4)", ""},
		{"matrix -f managed -o list", 0, "lab/log lab/seed 80/TCP allow\nlab/seed lab/log 80/TCP allow", ""},
		{"diff empty managed -f apps", 1, "from lab/log, lab/seed", ""},
		{"diff empty deny -f apps --flows lost", 1, "(usage unknown)", "no recorded use"},
		{"diff empty deny -f apps --flows empty", 1, "empty contains no connections", "no recorded use"},
		{"diff empty deny -f apps --flows visitor", 1, "were not counted: 3", "no recorded use"},
		{"diff domain empty -f apps -f no-egress --flows resolved", 1, "*.example.org: all ports (used 3 times", ""},
		{"diff empty deny -f apps --flows cut", 2, "cut:2: the flow record is truncated", ""},
		{"diff empty deny -f apps --flows used16", 1, "used 3 times", ""},
		{"matrix -f apps --expect expect16", 0, "0 differ", ""},
		{"suggest lab -f booleans --flows labeled16", 0, `"on": "N"`, ""},
		{"suggest lab/none -f managed --flows empty", 2, "lab has log, seed", ""},
		{"matrix -f custom -o list", 0, "lab/clone lab/clone", ""},
		{"matrix -f custom", 0, "(add the pods to the input): Pool lab/pool (custom:4)", ""},
		{"matrix -f repo", 0, "JSON: repo/editor.json, repo/secret.yaml, repo/values.yaml", ""},
		{"matrix -f broken", 2, "broken/policy.yaml:", ""},
		{"matrix -f broken", 2, "broken/apps.yaml:", ""},
		{"matrix -f apps stored", 0, "NetworkPolicy lab/old (", ""},
		{"matrix -f rendered", 0, "lab/notify", ""},
		{"matrix -f apps long", 0, "  1  2  3\n[1] lab/aaa", ""},
		{"matrix -f a&b", 2, "kubectl kustomize 'a&b' |", ""},
		{"check -f apps newline --from lab/front --to lab/store --port 80", 0, "deny:", "\nallow:"},
		{"matrix -f apps --expect comma", 2, "comma:3: ", ""},
		{"matrix -f huge", 2, "huge has 1024 MiB, which exceeds the limit of 256 MiB", ""},
		{"matrix -f apps --expect huge", 2, "huge has 1024 MiB", ""},
		{"suggest lab -f apps --flows huge", 2, "huge has 1024 MiB", ""},
	} {
		code, stdout, stderr := runKith(t, strings.Fields("policy "+tt.args)...)
		if all := stderr + stdout; code != tt.code || !strings.Contains(all, tt.want) || tt.unwanted != "" && strings.Contains(all, tt.unwanted) {
			t.Errorf("%s: exit %d, want %d with %q and without %q\n%s", tt.args, code, tt.code, tt.want, tt.unwanted, all)
		}
	}
}

// TestPolicyDiffReadsInputFromPipes checks that standard input and process substitution give the same result as files.
func TestPolicyDiffReadsInputFromPipes(t *testing.T) {
	writeLabFiles(t)
	pipe := func(name string) *os.File {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		r, w, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = r.Close() })
		_, _ = w.Write(text)
		_ = w.Close()
		return r
	}
	_, want, _ := runKith(t, "policy", "diff", "deny", "one", "-f", "apps")
	var got, notes strings.Builder
	c := console{name: "kith", in: pipe("one"), out: &got, err: &notes}
	if code := c.run(t.Context(), []string{"policy", "diff", "deny", "-", "-f", fmt.Sprint("/dev/fd/", pipe("apps").Fd())}); code != exitDifferent || got.String() != want {
		t.Errorf("exit %d\n%s%s\nwant\n%s", code, &notes, &got, want)
	}
}
