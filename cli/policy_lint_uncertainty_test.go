package cli

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/policy/lint"
)

func isFinding(f lint.Finding) bool { return !f.Code.IsWarning() }

// containsText reports whether an output has a text, which may be wrapped onto indented lines.
func containsText(output, text string) bool {
	return strings.Contains(output, text) || strings.Contains(regexp.MustCompile(`\n +`).ReplaceAllString(output, " "), text)
}

func lintCiliumPolicy(name string) string {
	return lintObject("cilium.io/v2", "CiliumNetworkPolicy", name, "spec: {endpointSelector: {}, ingress: [{fromEndpoints: [{}]}]}")
}

func TestLintNamesAndCountsPossibleDenials(t *testing.T) {
	apps, closed := lintServer()+lintClient("http://api"), lintPolicy("closed", "podSelector: {}")
	allow := lintPolicy("allow", "podSelector: {}, ingress: [{from: [{podSelector: {}}]}]")
	settings := func(value string) string { return lintObject("v1", "ConfigMap", "settings", "data: {a: "+value+"}") }
	release := lintObject("helm.toolkit.fluxcd.io/v2", "HelmRelease", "api", "spec: {chart: {spec: {chart: api}}}")
	for name, files := range map[string]map[string]string{
		"an encrypted file":        {"repo/a.yaml": apps + closed, "repo/b.yml": "$ANSIBLE_VAULT;1.1;AES256\n31\n"},
		"another plugin's policy":  {"repo/a.yaml": apps + closed + lintCiliumPolicy("c")},
		"a template":               {"repo/a.yaml": apps + closed, "repo/t.yaml": lintPolicy("t", "podSelector: {{ .Pods }}")},
		"a chart that is not here": {"repo/a.yaml": lintClient("http://api.shop.svc:8080") + closed + release},
		"another alternative":      {"repo/a/a.yaml": apps + closed + settings("a"), "repo/b/a.yaml": allow + settings("b") + lintPolicy("closed", "podSelector: {}, policyTypes: [Ingress]")},
	} {
		t.Run(name, func(t *testing.T) {
			code, got := lintTree(t, files)
			first, rest, _ := strings.Cut(got, "\n")
			if code != 0 || !strings.Contains(first, ", but 1 possible denial") || !containsText(rest, "Deployment shop/web names api") {
				t.Errorf("got exit code %d, want 0, a count in the first line, and the denial\n%s", code, got)
			}
			for _, format := range []string{"markdown", "sarif", "json"} {
				if _, got, _ := runKith(t, "policy", "lint", "-f", "repo", "-o", format); !strings.Contains(got, "names api") || strings.Contains(got, "create") {
					t.Errorf("%s: want the denial without a fix, got\n%.2000s", format, got)
				}
			}
		})
	}
}

func TestLintListsNoPossibleDenialThatIsAllowedSilencedOrReported(t *testing.T) {
	closed, foreignPolicy := lintPolicy("closed", "podSelector: {}"), lintCiliumPolicy("c")
	silenced := strings.Replace(lintClient("http://api"), "name: web}", "name: web, annotations: {"+lint.IgnoreKey+": AddressDenied}}", 1)
	for input, code := range map[string]int{
		lintClient("http://api") + closed + foreignPolicy + lintAPIIngress("{}"): 0,
		silenced + closed + foreignPolicy:                                        0,
		lintClient("http://api") + closed + lintCiliumPolicy("other/c"):          1,
	} {
		checkOutput(t, "policy lint -f "+lintFile(t, "all.yaml", lintServer()+input), code, "!possible denial")
	}
}

func TestLintCountsADenialThatAnObjectOutsideTheInputMayLift(t *testing.T) {
	controller := strings.Replace(lintApp("traefik", ""), "namespace: shop", "namespace: infra", 1)
	route := lintObject("networking.k8s.io/v1", "Ingress", "i", "spec: {ingressClassName: traefik, defaultBackend: {service: {name: api, port: {number: 80}}}}")
	egress := func(name, port string) string {
		return lintPolicy(name, "podSelector: {}, policyTypes: [Egress], egress: [{ports: [{port: "+port+"}]}]")
	}
	for want, input := range map[string]string{
		"Ingress shop/i leads to port 80":  controller + route + lintAPIIngress("{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: edge}}}]}"),
		"keeps shop/web from reaching DNS": lintClient("http://api") + lintApp("z", "args: ['api:80']") + egress("a", "8080") + egress("b", "443"),
	} {
		checkOutput(t, "policy lint -f "+lintFile(t, "all.yaml", lintServer()+input), 0, "but 1 possible denial", want, "!Fix:")
	}
}

func TestLintSaysThatItCheckedNoPolicy(t *testing.T) {
	audited := strings.Replace(lintPolicy("p", "podSelector: {}"), "name: p}", "name: p, annotations: {kith.network/mode: audit}}", 1)
	for _, policies := range []string{lintCiliumPolicy("other/a") + lintCiliumPolicy("other/b"), audited + lintCiliumPolicy("other/b")} {
		checkOutput(t, "policy lint -f "+lintFile(t, "all.yaml", lintServer()+policies), 0, "No policy was checked.", "the input has 2", "!No findings", "!first policy")
	}
	checkOutput(t, "policy lint -f "+lintFile(t, "all.yaml", lintAPIIngress("{}")+lintCiliumPolicy("a")), 0, "No findings in 1 policy", "the input has 1")
}

func TestLintRefusesADirectoryWithoutObjects(t *testing.T) {
	for name, text := range map[string]string{"repo/tsconfig.json": "{\n// comment\n\"strict\": true,\n}", "repo/a.yaml": "a: [", "repo/secrets.yaml": "$ANSIBLE_VAULT;1.1;AES256\n31\n"} {
		if code, got := lintTree(t, map[string]string{name: text}); code != 2 || !strings.Contains(got, "no policy") {
			t.Errorf("%s: got exit code %d, want 2\n%s", name, code, got)
		}
	}
}

func TestLintNamesThePartsThatItCheckedTogether(t *testing.T) {
	apps := lintServer() + lintClient("http://api")
	_, got := lintTree(t, map[string]string{
		"repo/dev/a.yaml": apps, "repo/prod/a.yaml": strings.ReplaceAll(apps, "8080", "80"), "repo/common/p.yaml": lintAPIIngress("{}"),
	})
	for _, want := range []string{"Checked together: repo/dev, repo/common\n", "Checked together: repo/prod, repo/common\n"} {
		if !strings.Contains(got, want) {
			t.Errorf("want %q, got\n%s", want, got)
		}
	}
}

// The fix for one client must not pass for a rule that admits the unknown ingress controller or scraper.
func TestFixForOneClientHidesNoDenialOfAnother(t *testing.T) {
	route := lintObject("networking.k8s.io/v1", "Ingress", "api", "spec: {defaultBackend: {service: {name: api, port: {number: 80}}}}")
	remoteClient := strings.Replace(lintClient("http://api.shop.svc"), "namespace: shop", "namespace: front", 1)
	for _, client := range []string{lintClient("http://api"), remoteClient} {
		for _, isolation := range []string{lintPolicy("closed", "podSelector: {}"), lintAPIIngress("{from: [{podSelector: {}}], ports: [{port: 8080, protocol: UDP}]}")} {
			checkOutput(t, "policy lint -f "+lintFile(t, "all.yaml", lintServer()+client+route+isolation), 1, "RouteDenied")
		}
	}
}

// TestOneRoundOfEditsRepairsADefaultDeny replaces the policies of each application with a default deny.
func TestOneRoundOfEditsRepairsADefaultDeny(t *testing.T) {
	for _, source := range mutationSources(t) {
		app := loadMutationApp(t, source)
		for _, types := range []string{"[Ingress]", "[Egress]", "[Ingress, Egress]"} {
			var policies []jsonObject
			for _, namespace := range app.namespaces {
				policies = append(policies, parseManifests(t, "\n"+lintPolicy(namespace+"/deny", "podSelector: {}, policyTypes: "+types))...)
			}
			found := app.lint(t, policies)
			var edits []lint.Edit
			for _, f := range found {
				edits = append(edits, f.Edits...)
			}
			edited, err := patchPolicies(policies, edits)
			if err != nil {
				t.Fatal(err)
			}
			for _, f := range app.lint(t, edited) {
				if isFinding(f) && (len(f.Edits) > 0 || countSameFindings(found, f) == 0) {
					t.Errorf("%s with %s: got %s only in the second run: %s %s", app.name, types, f.Code, f.Object, f.Message)
				}
			}
		}
	}
}

func TestNewPolicyGoesBesideEachPolicyThatIsolatesThePods(t *testing.T) {
	closed := lintPolicy("closed", "podSelector: {}")
	server := func(name string) string { return strings.ReplaceAll(lintServer(), "app: api", "instance: "+name) }
	other := func(value string) string { return lintApp("other", "image: "+value) }
	for name, tt := range map[string]struct {
		files map[string]string
		want  []string
	}{
		"one cluster": {
			map[string]string{"repo/app/a.yaml": lintServer(), "repo/net/p.yaml": closed},
			[]string{"Fix: create this policy in repo/net, and apply it only together with NetworkPolicy closed:"},
		},
		"each alternative has its own": {
			map[string]string{"repo/a.yaml": lintServer(), "repo/dev/p.yaml": closed + other("a"), "repo/prod/p.yaml": closed + other("b")},
			[]string{"Fix: create this policy in repo/dev,", "And: create this policy in repo/prod,"},
		},
		"the alternatives share it, but need different rules": {
			map[string]string{"repo/net/p.yaml": closed, "repo/dev/a.yaml": server("a"), "repo/prod/a.yaml": server("b")},
			[]string{"Fix: correct the policies only for the environments that need it, because others share repo/net"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			tt.files["repo/web.yaml"] = lintClient("http://api")
			code, got := lintTree(t, tt.files)
			if isMissing := func(want string) bool { return !strings.Contains(got, want) }; code != 1 || slices.ContainsFunc(tt.want, isMissing) {
				t.Errorf("got exit code %d, want 1 and %q\n%s", code, tt.want, got)
			}
		})
	}
}

func TestLintKeepsTheNamespacesOfAPathThatFluxAppliesTwice(t *testing.T) {
	flux := func(name, more string) string {
		return lintObject("kustomize.toolkit.fluxcd.io/v1", "Kustomization", "flux/"+name, "spec: {path: ./repo/apps"+more+"}")
	}
	for _, prod := range []string{"", ", targetNamespace: shop"} {
		code, got := lintTree(t, map[string]string{
			"repo/apps/a.yaml": lintServer() + lintClient("http://api"), "repo/p.yaml": lintAPIIngress(""),
			"repo/flux.yaml": flux("preview", ", targetNamespace: preview") + flux("prod", prod),
		})
		if code != 1 || strings.Contains(got, "Flux moves") {
			t.Errorf("got exit code %d, want the finding in shop\n%s", code, got)
		}
	}
}

func TestLintFindsThatOneEnvironmentLacksThePolicyOfAnother(t *testing.T) {
	apps, closed := lintServer()+lintClient("http://api"), lintPolicy("closed", "podSelector: {}")
	other, allow := strings.ReplaceAll(apps, "8080", "81"), lintAPIIngress("{}")
	for name, files := range map[string]map[string]string{
		"policies beside applications": {
			"repo/apps/dev/a.yaml": apps, "repo/apps/prod/a.yaml": other, "repo/net/dev/p.yaml": closed + allow, "repo/net/prod/p.yaml": closed,
		},
		"whole copies": {"repo/dev/a.yaml": apps + closed + allow, "repo/prod/a.yaml": other + closed},
	} {
		if code, got := lintTree(t, files); code != 1 || !strings.Contains(got, "prod/a.yaml:") || strings.Contains(got, "possible denial") {
			t.Errorf("%s: got exit code %d, want 1 and a finding in prod\n%s", name, code, got)
		}
	}
}
