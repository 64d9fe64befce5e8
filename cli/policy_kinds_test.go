package cli

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cli/internal/kinds"
	"github.com/kithnet/kith/deploy"
)

// kindManifest returns a valid object of one of Kith's kinds.
func kindManifest(kind string) string {
	return "apiVersion: " + kinds.APIVersion + "\nkind: " + kind + "\nmetadata: {name: sample}\n" + map[string]string{
		kinds.EgressGateway: "spec: {subject: {namespaces: {}}, destinations: [198.51.100.0/24], nodes: [n1], addresses: [192.0.2.10]}\n",
		kinds.NodeFirewall:  "spec: {nodeSelector: {}}\n",
	}[kind]
}

// manifestCommands returns the names of cmd and its subcommands that have the flag -f.
func manifestCommands(cmd *cobra.Command) (all []string) {
	if cmd.Flags().Lookup("filename") != nil {
		all = append(all, cmd.Name())
	}
	for _, child := range cmd.Commands() {
		all = append(all, manifestCommands(child)...)
	}
	return all
}

// kindOutcome is the exit code of a command, and text that each of its streams must contain.
type kindOutcome struct {
	code           int
	stdout, stderr string
}

// TestEachCommandEvaluatesOrReportsEachKind fails for a new command that reads manifests until the table has its row.
func TestEachCommandEvaluatesOrReportsEachKind(t *testing.T) {
	const allowAll = "{podSelector: {}, ingress: [{}]}"
	pods, records := writeNamedPods(t, namedPods(), "")
	files := map[string]string{
		"pods": pods, "records": records, "old": writeShopPolicies(t, "", allowAll), "expected": writeShopPolicies(t, "* * 80 allow"),
		"kubeconfig": startTenantCluster(t, new(shopHistory())),
		"cilium":     writeShopPolicies(t, "{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: c}, spec: {endpointSelector: {}, ingress: [{}]}}"),
	}
	line, comment, field := kindOutcome{stdout: "Not evaluated: KIND"}, kindOutcome{stdout: "# Not evaluated: KIND"}, kindOutcome{stdout: `"omittedKinds": [ "KIND" ]`}
	notCompared := kindOutcome{stdout: "No changes found, but some input was not compared. Not compared: a change to KIND"}
	compared, refused := kindOutcome{code: exitDifferent, stdout: "every outside host"}, kindOutcome{code: exitUsage, stderr: "KIND sample cannot be evaluated"}
	untested := manifestCommands(console{name: "kith"}.rootCommand())
	for _, tt := range []struct {
		args             string
		others, firewall kindOutcome
	}{
		{"matrix $pods $new", line, line},
		{"matrix $new", line, line},
		{"matrix $pods $new --expect $expected", line, line},
		{"matrix $pods $new -o list", kindOutcome{stderr: line.stdout}, kindOutcome{stderr: line.stdout}},
		{"matrix $pods $new -o json", field, field},
		{"check $pods $new --from shop/db-0 --to 203.0.113.7 --port 80", line, line},
		{"check $pods $new --from shop/db-0 --to 203.0.113.7 --port 80 -o json", field, field},
		{"lint $pods $new", kindOutcome{stdout: "kinds: KIND"}, kindOutcome{stdout: "kinds: KIND"}},
		{"diff $old $new", notCompared, compared},
		{"diff $new $old -o markdown", notCompared, compared},
		{"diff $old $new -o json", kindOutcome{stdout: `"omitted": [ "a change to KIND`}, compared},
		{"dry-run $new --kubeconfig $kubeconfig", line, refused},
		{"dry-run $new --kubeconfig $kubeconfig --details", line, refused},
		{"dry-run $new --kubeconfig $kubeconfig -o json", field, refused},
		{"suggest shop --egress --flows $records -f $pods -f $new", comment, comment},
		{"suggest shop --egress --flows $records -f $pods -f $new -o json", field, field},
		{"convert $cilium $new", kindOutcome{stderr: "ignored kinds: KIND"}, kindOutcome{stderr: "ignored kinds: KIND"}},
		{"convert $cilium $new -o json", kindOutcome{stdout: "ignored kinds: KIND"}, kindOutcome{stdout: "ignored kinds: KIND"}},
		// The user may not start a trial. The error for a NodeFirewall shows that apply has tried to.
		{"apply $new --kubeconfig $kubeconfig", kindOutcome{code: exitUsage, stderr: "not applied: PLURAL"}, kindOutcome{code: exitUsage, stderr: "nodefirewalls"}},
	} {
		untested = slices.DeleteFunc(untested, func(name string) bool { return strings.HasPrefix(tt.args, name+" ") })
		for _, kind := range kinds.All() {
			want := tt.others
			if kind.Name == kinds.NodeFirewall {
				want = tt.firewall
			}
			if kind.Name == kinds.EgressGateway && strings.HasPrefix(tt.args, "diff ") {
				want = kindOutcome{code: exitDifferent, stdout: "KIND sample sends it through n1"}
			}
			files["new"] = writeShopPolicies(t, kindManifest(kind.Name), allowAll)
			code, stdout, stderr := runKith(t, strings.Fields(os.Expand("policy "+tt.args, func(name string) string { return files[name] }))...)
			normalize := strings.NewReplacer("KIND", kind.Name, "PLURAL", kind.Plural, " ", "", "\n", "").Replace
			if code != want.code || !strings.Contains(normalize(stdout), normalize(want.stdout)) || !strings.Contains(normalize(stderr), normalize(want.stderr)) {
				t.Errorf("%s with %s: got code %d, want %+v\n%s%s", tt.args, kind.Name, code, want, stdout, stderr)
			}
			if strings.HasSuffix(tt.args, "json") && code != exitUsage && !json.Valid([]byte(stdout)) {
				t.Errorf("%s with %s: got %s, want JSON", tt.args, kind.Name, stdout)
			}
		}
	}
	if len(untested) > 0 {
		t.Errorf("got no row for %v, want one for each command with -f", untested)
	}
}

func TestMatrixWithOmittedKindIsValidExpectation(t *testing.T) {
	pods, _ := writeNamedPods(t, namedPods(), kindManifest(kinds.EgressGateway))
	for _, format := range []string{"list", "json"} {
		expected := checkOutput(t, "policy matrix "+pods+" -o "+format, exitReady, "!#")
		checkOutput(t, "policy matrix "+pods+" --expect "+writeShopPolicies(t, expected), exitReady, " 0 differ")
	}
}

// TestDamagedKithObjectIsNotSkipped uses directories, in which documents that are not manifests are skipped.
func TestDamagedKithObjectIsNotSkipped(t *testing.T) {
	pods, _ := writeNamedPods(t, namedPods(), "")
	for _, kind := range kinds.Names() {
		for _, tt := range []struct {
			old, damaged, want string
			matrixCode         int
		}{
			{kinds.Version, "v1", "kith.network/v1 " + kind, exitReady},
			{kinds.Group, "kith.io", "kith.io/v1alpha1 " + kind, exitReady},
			{kind, kind + "x", kinds.APIVersion + " " + kind + "x", exitReady},
			{"apiVersion:", "#", "apiVersion: is missing", exitUsage},
			{"kind:", "#", "kind: is missing", exitUsage},
			{"sample}", "sample", "not YAML", exitUsage},
		} {
			dir := filepath.Dir(writeShopPolicies(t, strings.Replace(kindManifest(kind), tt.old, tt.damaged, 1)))
			checkOutput(t, "policy diff -f "+pods+" "+t.TempDir()+" "+dir, exitUsage, tt.want)
			checkOutput(t, "policy matrix "+pods+" "+dir, tt.matrixCode, tt.want)
		}
	}
	foreign := writeShopPolicies(t, "{apiVersion: operator.tigera.io/v1, kind: EgressGateway, metadata: {name: a}}")
	checkOutput(t, "policy diff -f "+pods+" "+foreign+" "+foreign, exitReady, "ignored kinds")
}

func TestMatrixOfClusterNotesEachEnforcedKind(t *testing.T) {
	for _, kind := range kinds.Enforced() {
		responses := exampleClusterLists(t)
		responses["/apis/"+kinds.APIVersion+"/"+kind.Resource()] = json.RawMessage(
			fmt.Sprintf(`{"apiVersion": %q, "kind": "%sList", "items": [{"metadata": {"name": "a"}}]}`, kinds.APIVersion, kind.Name))
		checkOutput(t, "policy matrix -A --kubeconfig "+fakeAPIServer(t, http.StatusNotFound, responses), exitReady, kind.Plural+" are not evaluated")
	}
}

func TestKindsMatchInstalledCRDs(t *testing.T) {
	var got, want []string
	for _, k := range kinds.All() {
		got = append(got, fmt.Sprintln(k.Name, k.Resource(), kinds.Version, k.Namespaced))
	}
	for document := range strings.SplitSeq(deploy.Manifest(), "\n---\n") {
		var crd struct {
			Spec struct {
				Group, Scope string
				Names        struct{ Kind, Plural string }
				Versions     []struct{ Name string }
			}
		}
		if err := yaml.Unmarshal([]byte(document), &crd); err != nil {
			t.Fatal(err)
		}
		if s := crd.Spec; s.Group == kinds.Group {
			want = append(want, fmt.Sprintln(s.Names.Kind, s.Names.Plural, s.Versions[0].Name, s.Scope == "Namespaced"))
		}
	}
	if slices.Sort(want); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
