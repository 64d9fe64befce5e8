package cli

import (
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"golang.org/x/sys/unix"
)

// unreadableFiles is a set of files that lint cannot read or evaluate. A file with the text lockedFile has no
// permissions, and one that starts with "->" is a link.
type unreadableFiles map[string]string

const lockedFile = "locked"

// unreadableWithoutRenderers returns the sets of files that need neither kubectl nor Helm.
func unreadableWithoutRenderers() map[string]unreadableFiles {
	return map[string]unreadableFiles{
		"a missing file":                 {"settings.yaml": "->settings.local.yaml"},
		"a file of Ansible Vault":        {"ansible/all.yml": "$ANSIBLE_VAULT;1.1;AES256\n3136\n"},
		"a policy that SOPS encrypted":   {"p.yaml": "apiVersion: ENC[AES256_GCM,data:a]\nkind: ENC[AES256_GCM,data:b]\nspec: {podSelector: {}}\n"},
		"an unreadable directory":        {"private/" + lockedFile: ""},
		"an unreadable hidden directory": {".cache/" + lockedFile: ""},
		"an unreadable file":             {"more.yaml": lockedFile},
		"a gated policy in a template":   {"p.yaml.j2": "{% if on %}\nkind: NetworkPolicy\nspec: {podSelector: {}}\n{% endif %}\n"},
	}
}

func unreadableByRenderers() map[string]unreadableFiles {
	gated := func(condition string) unreadableFiles {
		const policy = "apiVersion: cilium.io/v2\nkind: CiliumClusterwideNetworkPolicy\nmetadata: {name: p}\nspec: {endpointSelector: {}, ingress: [{}], egress: [{}]}\n"
		return unreadableFiles{
			"chart/Chart.yaml":       "{apiVersion: v2, name: extra, version: 1.0.0}",
			"chart/templates/p.yaml": "{{ if " + condition + " }}\n" + policy + "{{ end }}\n",
		}
	}
	return map[string]unreadableFiles{
		"a missing resource":    {"app/kustomization.yaml": "resources: [others.yaml, policies.yaml, absent.yaml]"},
		"a remote resource":     {"app/kustomization.yaml": "resources: [others.yaml, policies.yaml, 'https://example.invalid/a.yaml']"},
		"an encrypted resource": {"app/kustomization.yaml": "resources: [others.yaml, policies.yaml, a.yaml]", "app/a.yaml": "\x00GITCRYPT\x00\x01"},
		"a resource that SOPS encrypted": {
			"app/kustomization.yaml": "resources: [others.yaml, policies.yaml, a.yaml]", "app/a.yaml": "apiVersion: ENC[a]\nkind: ENC[b]\nmetadata:\n  name: ENC[c]\n",
		},
		"gated by a value":       gated(".Values.enabled"),
		"gated by a cluster API": gated(`.Capabilities.APIVersions.Has "cilium.io/v2"`),
	}
}

// TestUnreadableFilesNeverGiveAMutantTheReportOfItsOriginal adds each set of files to mutants that close a declared
// connection, and that lint finds otherwise. The report's summary must then count something that it does not count for
// the working policies.
//
// The stage workflows sets KITH_MUTATION_RENDERERS, and puts kubectl and Helm in the PATH. KITH_MUTATION_SEED chooses
// other mutants, and KITH_MUTATION_DOUBTS sets the number of sets for each.
//
//kith:slow
func TestUnreadableFilesNeverGiveAMutantTheReportOfItsOriginal(t *testing.T) {
	fileSets := unreadableWithoutRenderers()
	if os.Getenv("KITH_MUTATION_RENDERERS") != "" {
		maps.Copy(fileSets, unreadableByRenderers())
	}
	names := slices.Sorted(maps.Keys(fileSets))
	perMutant := min(mutationSetting(t, "KITH_MUTATION_DOUBTS", 1), len(names))
	random := rand.New(rand.NewPCG(uint64(mutationSetting(t, "KITH_MUTATION_SEED", 1)), 0))
	checked, withheld := map[string]int{}, 0
	for _, source := range mutationSources(t) {
		app, originals := loadMutationApp(t, source), map[string]string{}
		for _, m := range app.reportedClosingMutants(t, random) {
			for _, i := range random.Perm(len(names))[:perMutant] {
				name := names[i]
				if originals[name] == "" {
					originals[name] = app.summaryWith(t, app.policies, fileSets[name])
				}
				got := app.summaryWith(t, m.policies, fileSets[name])
				isWithheld := strings.HasPrefix(got, "No findings")
				if got == originals[name] || isWithheld && !strings.Contains(got, "possible denial") {
					t.Errorf("%s, with %s: got %q, want more than the original's %q", m.description, name, got, originals[name])
				}
				if checked[name]++; isWithheld {
					withheld++
				}
			}
		}
	}
	t.Logf("mutants by doubt: %v; %d reports had only possible denials", checked, withheld)
	if len(checked) < len(names) || withheld == 0 {
		t.Errorf("got mutants for %d of %d doubts and %d withheld results, want all and some", len(checked), len(names), withheld)
	}
}

// reportedClosingMutants returns at most one mutant of each operator that closes a declared connection and has a
// finding.
func (a *mutationApp) reportedClosingMutants(t *testing.T, random *rand.Rand) (all []mutant) {
	const maxTries = 3
	for _, operator := range mutationOperators() {
		mutants := a.mutants(operator, random)
		for _, m := range mutants[:min(len(mutants), maxTries)] {
			policies, err := a.readPolicies(m.policies)
			isClosed := func(f namedFlow) bool { return !a.allows(policies, f) }
			if err == nil && slices.ContainsFunc(a.declared, isClosed) && slices.ContainsFunc(a.lint(t, m.policies), isFinding) {
				all = append(all, m)
				break
			}
		}
	}
	return all
}

// summaryWith returns the summary line of lint for a repository with the application, some policies and unreadable
// files.
func (a *mutationApp) summaryWith(t *testing.T, policies []jsonObject, d unreadableFiles) string {
	files := maps.Clone(d)
	files["app/others.yaml"], files["app/policies.yaml"] = a.othersText, joinManifests(policies)
	_, report := lintAsUser(t, files)
	for line := range strings.Lines(report) {
		if strings.Contains(line, "finding") && strings.Contains(line, " polic") && !strings.HasPrefix(line, " ") {
			return strings.TrimSpace(line)
		}
	}
	t.Fatalf("%s: got no summary in\n%s", a.name, report)
	return ""
}

// lintAsUser runs lint on a directory with the files. Permissions apply even if the test runs as root.
func lintAsUser(t *testing.T, files unreadableFiles) (code int, output string) {
	t.Helper()
	dir, tree := t.TempDir(), fstest.MapFS{}
	var locked []string
	for name, text := range files {
		tree[name] = &fstest.MapFile{Data: []byte(text)}
		if target, isLink := strings.CutPrefix(text, "->"); isLink {
			tree[name] = &fstest.MapFile{Data: []byte(target), Mode: os.ModeSymlink}
		} else if text == lockedFile || filepath.Base(name) == lockedFile {
			locked = append(locked, filepath.Join(dir, strings.TrimSuffix(name, lockedFile)))
		}
	}
	must := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	must(os.CopyFS(dir, tree))
	for _, name := range locked {
		must(os.Chmod(name, 0))
		defer func() { must(os.Chmod(name, 0o700)) }()
	}
	// Capabilities belong to a thread, and the CLI reads files in the calling goroutine.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var original [2]unix.CapUserData
	must(unix.Capget(&header, &original[0]))
	reduced := original
	reduced[0].Effective = 0
	must(unix.Capset(&header, &reduced[0]))
	defer func() { must(unix.Capset(&header, &original[0])) }()
	code, stdout, stderr := runKith(t, "policy", "lint", "-f", dir)
	return code, strings.ReplaceAll(stdout+stderr, dir+"/", "")
}

func TestLintChecksTheRestOfADirectoryWithAnUnreadablePath(t *testing.T) {
	for want, files := range map[string]unreadableFiles{
		"files that cannot be read: settings.yaml": {"settings.yaml": "->absent.yaml"},
		"files that cannot be read: loop.yaml":     {"loop.yaml": "->loop.yaml"},
		"files that cannot be read: more.yaml":     {"more.yaml": lockedFile},
		"directories that cannot be read: private": {"private/" + lockedFile: ""},
		"directories that cannot be read: k/data":  {"k/data/" + lockedFile: "", "k/kustomization.yaml": "resources: []"},
	} {
		files["a.yaml"] = lintServer() + lintClient("http://api") + lintPolicy("closed", "podSelector: {}")
		if code, got := lintAsUser(t, files); code != 1 || !strings.Contains(got, "AddressDenied") || !strings.Contains(got, want) {
			t.Errorf("got exit code %d, want 1, the finding and %q\n%s", code, want, got)
		}
	}
}

func TestLintFailsIfTheOnlyPoliciesMayBeUnreadable(t *testing.T) {
	for _, files := range []unreadableFiles{{"policies/" + lockedFile: ""}, {"policy.yaml": "->absent.yaml"}} {
		files["a.yaml"] = lintServer()
		if code, got := lintAsUser(t, files); code != 2 || !strings.HasPrefix(got, "No policy was checked") || strings.Contains(got, "first policy") {
			t.Errorf("got exit code %d, want 2 and no advice to write a policy\n%s", code, got)
		}
	}
}
