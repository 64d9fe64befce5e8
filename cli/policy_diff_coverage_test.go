package cli

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func labPolicy(name, spec string) string {
	return labObject("networking.k8s.io/v1 NetworkPolicy", name, spec)
}

// labDeployment returns a Deployment whose pods have the label run, and the port named web.
func labDeployment(name, run, replicas, webPort string) string {
	const spec = "replicas: %s, template: {metadata: {labels: {run: %s}}, spec: {containers: [{name: c, ports: [{name: web, containerPort: %s}]}]}}"
	return labObject("apps/v1 Deployment", name, fmt.Sprintf(spec, replicas, run, webPort))
}

func writeFileAndParents(t *testing.T, name, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

var editPattern = regexp.MustCompile(`(?s)«(.*?)→(.*?)»`)

// diffOfEdit writes two versions of a file into directories, and returns the arguments that compare them. In text,
// «a→b» is replaced by a in the old version, and by b in the new one.
func diffOfEdit(t *testing.T, file, text string) string {
	t.Helper()
	before, after := t.TempDir(), t.TempDir()
	writeFileAndParents(t, filepath.Join(before, file), editPattern.ReplaceAllString(text, "$1"))
	writeFileAndParents(t, filepath.Join(after, file), editPattern.ReplaceAllString(text, "$2"))
	return "policy diff " + before + " " + after
}

func TestDiffNamesEachChangeThatItDoesNotCompare(t *testing.T) {
	release := func(spec string) string { return labObject("helm.toolkit.fluxcd.io/v2 HelmRelease", "chart", spec) }
	const configMap = "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {a: «b→c»}}\n"
	const pod = "---\n{apiVersion: v1, kind: Pod, metadata: {namespace: lab, name: app-1, labels: {run: a}}}\n"
	const owned = "ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: app, uid: u, controller: true}]"
	laterPolicy := labPolicy("a, annotations: {kith.network/enforce-from: '2999-01-01T00:00:00Z'}", "podSelector: {matchLabels: {run: a}}")
	statefulSet := labObject("apps/v1 StatefulSet", "set", "replicas: «2→3», template: {spec: {containers: [{name: c}]}}")
	shared := " -f " + writeShopPolicies(t, webAndDBPods)
	holdsNoPolicy := regexp.MustCompile("labels of Node|future pods|template of Rollout|further replicas")
	for _, tt := range []struct{ file, text, want string }{
		{"a.yaml", release("values: {isolate: «true→false»}"), "HelmRelease lab/chart"},
		{"a.yaml", "«" + release("") + "→»", "HelmRelease lab/chart"},
		{"a.yaml", "«→" + labObject("argoproj.io/v1alpha1 Application", "a", "") + "»", "Application lab/a"},
		{"a.yaml", release("a: «&x→» 1, b: «→&x» 2, c: *x"), "HelmRelease lab/chart"},
		{"a.yaml", labObject("kustomize.toolkit.fluxcd.io/v1 Kustomization", "a", "patches: [{patch: «a→b»}]"), "Kustomization lab/a"},
		{"a.yaml", labObject("cilium.io/v2 CiliumNetworkPolicy", "a", "«→ingress: []»"), "CiliumNetworkPolicy lab/a"},
		{"a.yaml", release("valuesFrom: [{name: settings}]") + configMap, "ConfigMap settings"},
		{"a.yaml", "{apiVersion: v1, kind: ConfigMap, metadata: {name: kith}, data: {kith.yaml: 'mtu: «1300→1400»'}}", "ConfigMap kith"},
		{"a.yaml", "{apiVersion: v1, kind: Node, metadata: {name: a, labels: {role: «a→b»}}}", "the labels of Node a"},
		{"a.yaml", labDeployment("app", "a", "1", "«80→81»") + pod, "the future pods of Deployment lab/app"},
		{"a.yaml", labObject("argoproj.io/v1alpha1 Rollout", "a", "strategy: «a→b», template: {spec: {containers: []}}"), "template of Rollout lab/a"},
		{"a.yaml", labPolicy("a«→, annotations: {kith.network/enforce-until: '2999-01-01T00:00:00Z'}»", ""), "later effect of NetworkPolicy lab/a"},
		{"a.yaml", labObject("v1 Namespace", "lab, annotations: {kith.network/mode: «enforce→audit»}", ""), "outside the input in Namespace"},
		{"a.yaml", labObject("v1 Secret", "a, labels: {argocd.argoproj.io/secret-type: cluster, policies: «a→b»}", ""), "Secret lab/a"},
		{"a.yaml", laterPolicy + labDeployment("app", "«a→b»", "1", "80"), "later effect of NetworkPolicy lab/a"},
		{"a.yaml", statefulSet + labPolicy("a", "podSelector: {matchLabels: {apps.kubernetes.io/pod-index: '2'}}"), "further replicas of StatefulSet lab/set"},
		{"a.yaml", labDeployment("app", "a", "1", "80") + "«→" + labDeployment("b, "+owned, "b", "1", "80") + "»", "future pods of Deployment lab/b"},
		{"policy", labPolicy("a", "«→ingress: [{}]»"), "policy"},
		{"apply.sh", "kubectl apply -f - <<END\n" + labDeployment("app", "«a→b»", "1", "80") + "END", "apply.sh"},
		{"a.yaml", strings.Replace(configMap, "«b→c»", `'{"kind":"NetworkPolicy","spec":{«→"ingress":[{}]»}}'`, 1), "ConfigMap settings"},
		{"prod.tfvars", "isolate = «true→false»", "prod.tfvars"},
		{"values.yaml", "isolate: «true→false»", "values.yaml"},
		{"patch.yaml", "- {op: «add→remove»}", "patch.yaml"},
		{"encrypted.yaml", "\x00«a→b»", "encrypted.yaml"},
		{"policy.gpg", "\x85«a→b»", "policy.gpg"},
		{".source.yaml", "a: «1→2»", ".source.yaml"},
		{"main.jsonnet", "«1→2»", "main.jsonnet"},
	} {
		args := diffOfEdit(t, tt.file, tt.text) + shared
		code := exitUsage
		if holdsNoPolicy.MatchString(tt.want) {
			code = exitReady
		}
		for _, format := range []string{"text", "markdown", "json", "yaml"} {
			got := strings.Join(strings.Fields(checkOutput(t, args+" -o "+format, code, "!Nothing changes")), " ")
			if strings.Count(got, "a change to ") != 1 || !strings.Contains(got, tt.want) {
				t.Errorf("-o %s: got %s, want one change to %s", format, got, tt.want)
			}
		}
	}
	for _, text := range []string{
		release("«a: 1, b: c→b: 'c', a: 1»"), release("") + configMap, "isolate: true «→# a comment»",
		labObject("rbac.authorization.k8s.io/v1 Role", "«a→b»", ""), labObject("v1 Service", "«a→b»", ""), laterPolicy, statefulSet,
	} {
		checkOutput(t, diffOfEdit(t, "a.yaml", text)+shared, exitReady, "Nothing changes")
	}
	checkOutput(t, diffOfEdit(t, "a.yaml", release("a: «1→2»")), exitUsage, "a change to HelmRelease", "contains a supported policy")
}

func TestDiffIsInconclusiveIfAnUnreadPathIsDeleted(t *testing.T) {
	for _, name := range []string{"encrypted.yaml", "link"} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			writeFileAndParents(t, "common/a.yaml", labPolicy("closed", ""))
			writeFileAndParents(t, "deploy/a.yaml", labDeployment("app", "a", "1", "80"))
			writeFileAndParents(t, "old/a.yaml", labDeployment("app", "a", "1", "80"))
			for _, dir := range []string{"old/", "deploy/"} {
				if name != "link" {
					writeFileAndParents(t, dir+name, "\x00GITCRYPT\x00\x01")
				} else if err := os.Symlink("../common", dir+name); err != nil {
					t.Fatal(err)
				}
			}
			checkOutput(t, "policy diff old deploy", exitReady)
			commitWorkingDirectory(t)
			if err := os.Remove("deploy/" + name); err != nil {
				t.Fatal(err)
			}
			for _, old := range []string{"old", "main:deploy"} {
				checkOutput(t, "policy diff "+old+" deploy", exitUsage, "The effect of the change is unknown.")
				checkOutput(t, "policy diff -o json "+old+" deploy", exitUsage, `"inconclusive": true`)
			}
		})
	}
}

func TestDiffNamesTheSelectorOfADeclaredNamespace(t *testing.T) {
	text := labObject("v1 Namespace", "lab, labels: {team: a}", "") +
		labPolicy("a", "ingress: [{from: [{namespaceSelector: {matchLabels: {team: a}}}], ports: [{port: 80}«→, {port: 81}»]}]")
	checkOutput(t, diffOfEdit(t, "a.yaml", text), exitDifferent, "namespaces {team=a}", "!all namespaces", "!except where")
}

func TestDiffTellsDocumentsWithOneNameApart(t *testing.T) {
	release := func(value string) string {
		return labObject("helm.toolkit.fluxcd.io/v2 HelmRelease", "chart", "isolate: "+value)
	}
	version := func(production, staging string) string {
		dir := t.TempDir()
		writeFileAndParents(t, filepath.Join(dir, "production.yaml"), release(production)+labPolicy("a", ""))
		writeFileAndParents(t, filepath.Join(dir, "staging.yaml"), release(staging))
		return dir
	}
	compare := "policy diff " + version("true", "false") + " "
	checkOutput(t, compare+version("false", "true"), exitUsage, "production.yaml", "staging.yaml")
	checkOutput(t, compare+version("false", "false"), exitUsage, "production.yaml", "!staging.yaml")
	checkOutput(t, compare+version("true", "false"), exitReady, "Nothing changes")
	checkOutput(t, diffOfEdit(t, "a.yaml", release("«1→2»")+release("«3→4»")+labPolicy("a", "")), exitUsage, "a.yaml:2)", "a.yaml:4)")
}

func TestDiffCoversPodsThatAreNotRunningOrNotInTheInput(t *testing.T) {
	const run, ops = "podSelector: {matchLabels: {run: a}}", "{namespaceSelector: {matchLabels: {team: ops}}}"
	app, relabeled := labDeployment("app", "a", "1", "80"), labDeployment("app", "«b→a»", "1", "80")
	closed := labPolicy("closed", "policyTypes: [Ingress, Egress]")
	fromOps := labPolicy("ops", run+", ingress: [{from: ["+ops+"], ports: [{port: web}]}]")
	fromApp := labPolicy("db", "podSelector: {matchLabels: {run: db}}, ingress: [{from: [{"+run+"}]}]")
	for _, tt := range [][2]string{
		{app + "«→" + labPolicy("home", run+", egress: [{to: [{podSelector: {}}]}]") + "»", "- to anywhere"},
		{app + labDeployment("b", "b", "1", "80") + labPolicy("in", "ingress: [«→{from: [{"+run+"}]}»]"), "all pods in namespace lab\n  + from pods {run=a}"},
		{relabeled + fromApp, "pods {run=db} in namespace lab\n  + from lab/app: all ports\n"},
		{"«→" + app + "»" + fromApp, "pods {run=db} in namespace lab\n  + from lab/app: all ports\n"},
		{relabeled + closed + fromOps, "lab/app\n  + from all pods in namespaces {team=ops}: 80/TCP\n"},
		{labDeployment("app", "a", "1", "«80→22»") + fromOps, "+ from all pods in namespaces {team=ops}: 22/TCP\n"},
		{"«→" + app + "»" + closed + fromOps, "lab/app\n  + from all pods in namespaces {team=ops}: 80/TCP\n"},
		{labDeployment("app", "«b→a»", "0", "80") + labDeployment("db", "db", "1", "80") + fromApp, "lab/db\n  + from lab/app"},
		{labDeployment("app", "a", "«0→1»", "80"), "the new workload did not exist"},
	} {
		checkOutput(t, diffOfEdit(t, "a.yaml", tt[0]), exitDifferent, tt[1])
	}
	checkOutput(t, diffOfEdit(t, "a.yaml", relabeled+labDeployment("db", "db", "1", "80")+fromApp), exitDifferent, "(+): 1,", "!by selector")

	// The edited policy treats both versions of app alike, so it is not evaluated again for app.
	edited := labPolicy("db", "podSelector: {matchLabels: {run: db}}, ingress: [{ports: [{port: «80→81»}]}]")
	checkOutput(t, diffOfEdit(t, "a.yaml", relabeled+edited), exitDifferent, "+ from anywhere: 81/TCP", "!from lab/app")
}

func TestDiffComparesEgressGateways(t *testing.T) {
	gateway := func(name, destinations, node, address string) string {
		const subject = "subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {run: %s}}}}"
		return labObject("kith.network/v1alpha1 EgressGateway", name, fmt.Sprintf(subject+", destinations: [%s], nodes: [%s], addresses: [%s]", name, destinations, node, address))
	}
	const cidr, ip, sends = "198.51.100.0/24", "192.0.2.1", "EgressGateway b sends it through n1 as 192.0.2.1"
	plain := gateway("b", cidr, "n1", ip)
	for _, tt := range [][2]string{
		{"«→" + plain + "»", "pods {run=b} in all namespaces\n  + to " + cidr + ": all ports\n      egress: " + sends},
		{"«" + plain + "→»", "it leaves from the pod's node; before: " + sends},
		{gateway("b", cidr, "«n1→n2»", ip), "through n2 as 192.0.2.1; before: " + sends},
		{gateway("b", cidr, "n1", "192.0.2.«1→2»"), "as 192.0.2.2; before: " + sends},
		{gateway("b", "198.51.100.0/«25→24»", "n1", ip), "+ to " + cidr + " except 198.51.100.0/25"},
		{gateway("b", cidr+"«→, '2001:db8::/32'»", "n1", ip), "- to 2001:db8::/32: all ports\n      egress: EgressGateway b drops it"},
		{plain + "«→" + gateway("a", cidr, "n2", ip) + "»", "EgressGateway a drops it"},
		{plain + labDeployment("app", "«a→b»", "1", "80"), "lab/app\n  + to " + cidr},
	} {
		if got := checkOutput(t, diffOfEdit(t, "a.yaml", tt[0]), exitDifferent, tt[1], "!Not compared"); strings.Count(got, "egress: ") != 1 {
			t.Errorf("got %s, want one change", got)
		}
	}
	checkOutput(t, diffOfEdit(t, "a.yaml", plain+plain), exitReady, "Nothing changes")
	checkOutput(t, diffOfEdit(t, "a.yaml", gateway("b", "«"+cidr+"→198.51.100.0/25, 198.51.100.128/25»", "n1", ip)), exitReady, "Nothing changes")
}

func TestDiffHandlesManyOptInLabels(t *testing.T) {
	for _, tt := range []struct{ subject, peer, edit, want string }{
		{"to-N: a", "run: sN", "{to: [{podSelector: {matchLabels: {run: db}}}], ports: [{port: «80→81»}]}", "(+): 1, that deny traffic (-): 1"},
		{"group-N: a", "group-N: a", "{ports: [{port: «80→81»}]}", "(+): 1, that deny traffic (-): 1"},
		{"to-N: a", "run: sN", "«→{}»", "+ to anywhere"},
	} {
		text := labPolicy("edited", "egress: ["+tt.edit+"], policyTypes: [Egress]")
		for i := range 24 {
			spec := "podSelector: {matchLabels: {" + tt.subject + "}}, egress: [{to: [{podSelector: {matchLabels: {" + tt.peer + "}}}], ports: [{port: 50N}]}]"
			text += labPolicy(fmt.Sprint("p", i), strings.ReplaceAll(spec, "N", fmt.Sprint(i)))
		}
		checkOutput(t, diffOfEdit(t, "a.yaml", text), exitDifferent, tt.want, "!too complex")
	}
}

func TestDiffMarkdownFitsInACommentAndKeepsWhatIsAllowed(t *testing.T) {
	const count, commentLimit = 60, 65536
	var text strings.Builder
	for i := range count {
		name := fmt.Sprint(strings.Repeat("a", 180), i)
		text.WriteString(strings.Replace(labPolicy(name, "ingress: [{ports: [{port: «80→81»}]}]"), "lab", fmt.Sprint("team", i), 1))
		text.WriteString(labObject("example.org/v1 Thing", strings.Repeat(name, 4), "a: «1→2»"))
	}
	_, got, _ := runKith(t, strings.Fields(diffOfEdit(t, "a.yaml", text.String())+" -o markdown")...)
	if allowing := strings.Count(got, "| `+`"); len(got) > commentLimit || allowing != count {
		t.Errorf("got %d bytes and %d rows with +, want at most %d bytes and %d rows", len(got), allowing, commentLimit, count)
	}
	for _, want := range []string{
		fmt.Sprintf("Rows omitted for length: %d.", count-strings.Count(got, "| `-`")),
		fmt.Sprintf("omitted for length: %d more.", count-strings.Count(got, "a change to")),
	} {
		if !strings.Contains(got, want) {
			t.Errorf("got no %q, want it in the comment", want)
		}
	}
}

func TestMarkupInAKindStaysText(t *testing.T) {
	app := labDeployment("app", "a", "1", "80")
	custom := strings.Replace(app, "Deployment", `"Z|<b> [a](b)"`, 1)
	if got := checkOutput(t, diffOfEdit(t, "a.yaml", app+"«→"+custom+"»")+" -o markdown", exitUsage, `Z\|\<b> \[a]`); strings.Contains(got, "|<b>") {
		t.Errorf("got %s, want no markup", got)
	}
	checkOutput(t, "policy matrix -o list "+writeShopPolicies(t, app+custom), exitReady, "!lab/app-z")
}

func TestInvalidNodeFirewallIsAnErrorUnlessExported(t *testing.T) {
	const firewall = "kind: NodeFirewall\nspec: {nodeSelector: {}, ingress: [{from: [10.0.0.1/8]}]}\nmetadata: "
	check := "policy check --from shop/web --to shop/db --port 80 " + writeShopPolicies(t, webAndDBPods) + " "
	checkOutput(t, check+firewallDir(t, firewall+"{name: a}"), exitUsage, "has host bits")
	checkOutput(t, check+firewallDir(t, firewall+"{name: a, uid: u, resourceVersion: '1'}"), exitReady, "has host bits")
}

func TestDiffFindsManifestsInARevisionByTheirContent(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, name := range []string{"app/deploy/a.yaml", "app/deploy/more/extra", "app/deploy/README.md"} {
		writeFileAndParents(t, name, labPolicy("a", ""))
	}
	writeFileAndParents(t, "app/deploy/utf16", "\xff\xfe"+strings.Join(strings.Split(labPolicy("a", ""), ""), "\x00")+"\x00")
	writeFileAndParents(t, "app/values/a.yaml", "a: 1")
	commitWorkingDirectory(t)
	t.Chdir("app")
	writeFileAndParents(t, "deploy/README.md", labPolicy("b", ""))
	writeFileAndParents(t, "deploy/OWNERS", "kind people")
	for _, args := range []string{"main:./deploy deploy", "main:app/deploy deploy", "main:./ .", "main:./values values -f deploy"} {
		checkOutput(t, "policy diff "+args, exitReady, "Nothing changes")
	}
	if err := os.Remove("deploy/more/extra"); err != nil {
		t.Fatal(err)
	}
	checkOutput(t, "policy diff main:./deploy deploy", exitUsage, "!Nothing changes", "main:./deploy/more/extra")
}

// commitWorkingDirectory creates a git repository whose branch main has all files of the working directory.
func commitWorkingDirectory(t *testing.T) {
	t.Helper()
	const commit = "git init -q -b main && git add . && git -c user.name=t -c user.email=t@example.com -c commit.gpgsign=false commit -qm a"
	if out, err := exec.Command("sh", "-c", commit).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

func TestDiffExplainsGitPathsThatItCannotUse(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, name := range []string{"app/deploy/a.yaml", "app/both/a.yaml", "both/a.yaml", "overlay/kustomization.yaml"} {
		writeFileAndParents(t, name, labPolicy("a", ""))
	}
	commitWorkingDirectory(t)
	checkOutput(t, "policy diff main:overlay overlay", exitUsage, "kubectl kustomize in a checkout of each version", "!-f -")
	t.Chdir("app")
	checkOutput(t, "policy diff main:deploy deploy", exitUsage, "use main:./deploy ")
	checkOutput(t, "policy diff both/ main:both", exitUsage, "use main:./both ")
	checkOutput(t, "policy diff main:typo deploy -o markdown", exitDifferent, "Not compared: main:typo, which does not exist")
	for _, args := range []string{"main:./deploy deploy", "main:app/deploy deploy", "main:both ../both", "main:./ .", "main:. ."} {
		checkOutput(t, "policy diff "+args, exitReady, "Nothing changes")
	}
}

func TestDiffSeesAReleaseOrAnEncryptedFileBehindALink(t *testing.T) {
	release := labObject("helm.toolkit.fluxcd.io/v2 HelmRelease", "chart", "values: {networkPolicy: {enabled: «true→false»}}")
	for file, text := range map[string]string{"release.yaml": release, "policy.yaml.gpg": "«\x01→\x02»"} {
		t.Run(file, func(t *testing.T) {
			args := "policy diff"
			for _, linked := range strings.Fields(diffOfEdit(t, file, text))[2:] {
				dir := t.TempDir()
				writeFileAndParents(t, filepath.Join(dir, "a.yaml"), labPolicy("a", ""))
				if err := os.Symlink(linked, filepath.Join(dir, "shared")); err != nil {
					t.Fatal(err)
				}
				args += " " + dir
			}
			checkOutput(t, args, exitUsage)
		})
	}
}

func TestDiffIsInconclusiveIfAnEncryptedSecretIsDeleted(t *testing.T) {
	const secret = "---\n{apiVersion: v1, kind: Secret, metadata: {name: values, namespace: lab}, stringData: {prod.yaml: 'ENC[AES256_GCM,data:a]'}, sops: {version: 3.8.1}}\n"
	checkOutput(t, diffOfEdit(t, "a.yaml", labPolicy("a", "")+"«"+secret+"→»"), exitUsage)
	checkOutput(t, diffOfEdit(t, "a.yaml", labPolicy("a", "")+"«→"+secret+"»"), exitReady)
	checkOutput(t, diffOfEdit(t, "a.yaml", labPolicy("a", "")+strings.Replace(secret, "data:a", "data:«a→b»", 1)), exitReady)
}

func TestDiffIsConclusiveBesideAnUnchangedPolicyThatHasStarted(t *testing.T) {
	started := labPolicy("a, annotations: {kith.network/enforce-from: '2020-01-01T00:00:00Z'}", "podSelector: {matchLabels: {run: z}}")
	checkOutput(t, diffOfEdit(t, "a.yaml", started+labDeployment("app", "a", "«1→2»", "80")), exitReady)
}

func TestDiffOfAGitPathCountsOnlyLinksThatMayChangeAPolicy(t *testing.T) {
	t.Chdir(t.TempDir())
	writeFileAndParents(t, "deploy/a.yaml", labPolicy("a", ""))
	writeFileAndParents(t, "common/b.yaml", labPolicy("b", ""))
	writeFileAndParents(t, ".gitmodules", "[submodule \"m\"]\npath = deploy/module\nurl = ./m\n")
	const setModule = "git update-index --add --cacheinfo 160000,%040d,deploy/module"
	for _, step := range []struct {
		script string
		code   int
	}{
		{"git init -q; echo a >README.md; ln -s ../README.md ../common ../missing deploy; ln -s . common/loop; git add .; mkdir deploy/module; " +
			fmt.Sprintf(setModule, 1) + "; git -c user.name=a -c user.email=a@example.org commit -qm a", exitReady},
		{"echo b >README.md", exitReady},
		{"echo a >common/policy.gpg; git add common", exitUsage},
		{fmt.Sprintf(setModule, 2), exitUsage},
	} {
		run := func(script string) {
			if out, err := exec.CommandContext(t.Context(), "sh", "-ec", script).CombinedOutput(); err != nil {
				t.Fatalf("%s: %v: %s", script, err, out)
			}
		}
		run(step.script)
		checkOutput(t, "policy diff HEAD:deploy deploy", step.code)
		run("git -c user.name=a -c user.email=a@example.org commit --allow-empty -qam b")
		checkOutput(t, "policy diff HEAD~:./deploy HEAD:deploy", step.code)
		checkOutput(t, "policy diff HEAD:deploy HEAD:deploy", exitReady)
	}
}

func TestDiffIsInconclusiveIfALinkedSubmoduleChanges(t *testing.T) {
	t.Chdir(t.TempDir())
	writeFileAndParents(t, "deploy/a.yaml", labPolicy("a", ""))
	const script = `git init -q; ln -s ../vendor/policies/prod deploy; git add .
		for step in policies:1 policies:2 other:1; do
			git update-index --add --cacheinfo "160000,$(printf %040d ${step#*:}),vendor/${step%:*}"
			git -c user.name=a -c user.email=a@example.org commit -qm a
		done`
	if out, err := exec.CommandContext(t.Context(), "sh", "-ec", script).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	checkOutput(t, "policy diff HEAD~2:deploy HEAD~:deploy", exitUsage)
	checkOutput(t, "policy diff HEAD~:deploy HEAD:deploy", exitReady)
}

func TestDiffFollowsALinkToADirectoryWithASubmodule(t *testing.T) {
	t.Chdir(t.TempDir())
	writeFileAndParents(t, "deploy/a.yaml", labPolicy("a", ""))
	const script = `git init -q; ln -s ../vendor deploy; git add .
		for commit in 1 2; do
			git update-index --add --cacheinfo "160000,$(printf %040d $commit),vendor/policies"
			git -c user.name=a -c user.email=a@example.org commit -qm a
		done`
	if out, err := exec.CommandContext(t.Context(), "sh", "-ec", script).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	checkOutput(t, "policy diff HEAD~:deploy HEAD:deploy", exitUsage)
	checkOutput(t, "policy diff HEAD:deploy HEAD:deploy", exitReady)
}
