package cli

import (
	"cmp"
	"strings"
	"testing"

	"github.com/kithnet/kith/policy/lint"
)

// checkLintOutput ignores where the output wraps its lines. A text that starts with "!" must be absent.
func checkLintOutput(t *testing.T, output string, want ...string) {
	t.Helper()
	unwrapped := strings.Join(strings.Fields(output), " ")
	for _, each := range want {
		if text, isUnwanted := strings.CutPrefix(each, "!"); strings.Contains(unwrapped, text) == isUnwanted {
			t.Errorf("got %s\nwant %q", output, each)
		}
	}
}

func argoApplication(name, source, namespace string) string {
	return lintObject("argoproj.io/v1alpha1", "Application", "argocd/"+name, "spec: {source: {"+source+"}, destination: {namespace: "+namespace+"}}")
}

func argoApplicationSet(generator, path, namespace string) string {
	return lintObject("argoproj.io/v1alpha1", "ApplicationSet", "argocd/all",
		"spec: {generators: ["+generator+"], template: {spec: {source: {path: '"+path+"'}, destination: {namespace: '"+namespace+"'}}}}")
}

// The kustomization is not rendered. Its namespace keeps it from hiding the findings of the plain manifests.
func TestLintAppliesNoPolicyThatAKustomizationOmits(t *testing.T) {
	allow := lintPolicy("allow", "podSelector: {}, ingress: [{from: [{podSelector: {}}]}]")
	unlisted := []string{"AddressDenied", "warning: UnlistedPolicy: NetworkPolicy shop/allow is not applied"}
	applied, input := []string{"No findings in 2 policies."}, []string{"in 1 policy", "!UnlistedPolicy", "!no kustomization lists"}
	flux := lintObject("kustomize.toolkit.fluxcd.io/v1", "Kustomization", "flux/a", "spec: {path: ./repo/k/net}")
	for name, tt := range map[string]struct {
		kustomization, file, other, argument string
		want                                 []string
	}{
		"beside the kustomization":    {want: unlisted},
		"commented out":               {kustomization: "resources:\n# - allow.yaml", want: unlisted},
		"commented out elsewhere":     {kustomization: "resources:\n#- '../net/allow.yaml'", file: "net/allow.yaml", want: unlisted},
		"in a nested directory":       {file: "k/net/more/allow.yaml", want: unlisted},
		"in another directory":        {file: "net/allow.yaml", want: applied},
		"a patch":                     {kustomization: "patches: [{path: allow.yaml}]", want: input},
		"a ConfigMap's input":         {kustomization: "configMapGenerator: [{name: c, files: [allow.yaml]}]", want: input},
		"a Secret's input":            {kustomization: "secretGenerator: [{name: s, files: [key=allow.yaml]}]", want: input},
		"a transformer's patch":       {kustomization: "transformers: [../other.yaml]", other: "{apiVersion: builtin, kind: PatchTransformer, path: allow.yaml}", want: input},
		"an unreadable kustomization": {kustomization: "resources: [", want: applied},
		"a named file":                {argument: "repo/k/allow.yaml", want: applied},
		"a named directory":           {file: "k/net/allow.yaml", argument: "repo/k/net", want: applied},
		"the named kustomization":     {argument: "repo/k", want: unlisted},
		"a path of Flux":              {file: "k/net/more/allow.yaml", other: flux, want: applied},
		"a path of Argo CD":           {file: "k/net/allow.yaml", other: argoApplication("a", "path: repo/k/net", "shop"), want: applied},
		"a templated path":            {file: "k/net/allow.yaml", other: argoApplication("a", "path: 'repo/{{app}}/net'", "shop"), want: applied},
		"a file of Argo CD":           {other: argoApplication("a", "path: repo/k, directory: {include: allow.yaml}", "shop"), want: applied},
		"a variable of Flux":          {file: "k/net/allow.yaml", other: strings.Replace(flux, "./repo/k/net", "'./repo/k/${ENV}'", 1), want: applied},
		"a pattern for directories":   {other: argoApplicationSet("{git: {directories: [{path: 'repo/*/*'}]}}", "{{path}}", "shop"), want: unlisted},
		"a kustomization of Argo CD":  {other: argoApplication("a", "path: repo/k", "shop"), want: unlisted},
	} {
		t.Run(name, func(t *testing.T) {
			_, got := lintTree(t, map[string]string{
				"repo/a.yaml":               lintServer() + lintClient("http://api") + lintPolicy("closed", "podSelector: {}"),
				"repo/k/kustomization.yaml": "namespace: other\n" + tt.kustomization, "repo/other.yaml": tt.other,
				"repo/" + cmp.Or(tt.file, "k/allow.yaml"): allow,
			}, "-f", cmp.Or(tt.argument, "repo"))
			checkLintOutput(t, got, tt.want...)
		})
	}
}

func TestLintWarnsOfAnUnlistedPolicyInEveryFormat(t *testing.T) {
	files := func(policy string) map[string]string {
		return map[string]string{"repo/a.yaml": lintServer(), "repo/k/kustomization.yaml": "resources: []", "repo/k/p.yaml": policy}
	}
	closed := lintPolicy("closed", "podSelector: {}")
	for _, format := range []string{"text", "markdown", "json", "yaml", "sarif"} {
		for flag, want := range map[string]int{"--strict=false": 0, "--strict": 1} {
			if code, got := lintTree(t, files(closed), flag, "-o", format); code != want || !strings.Contains(got, "is not applied") {
				t.Errorf("%s -o %s: got exit code %d, want %d and the warning\n%s", flag, format, code, want, got)
			}
		}
	}
	silenced := strings.Replace(closed, "name: closed", "name: closed, annotations: {"+lint.IgnoreKey+": UnlistedPolicy}", 1)
	if code, got := lintTree(t, files(silenced), "--strict"); code != 0 || strings.Contains(got, "is not applied") {
		t.Errorf("with the annotation, got exit code %d, want 0 and no warning\n%s", code, got)
	}
}

func TestLintPutsPlainManifestsIntoTheirDestination(t *testing.T) {
	withoutNamespace := strings.NewReplacer("namespace: shop, ", "").Replace
	set := func(generator, namespace string) string { return argoApplicationSet(generator, "{{path}}", namespace) }
	const list = "{list: {elements: [{dir: shop, team: a}, {dir: Vault_1, team: b}]}}"
	const git = "{git: {directories: [{path: 'repo/apps/*'}]}}"
	shop, vault := argoApplication("shop", "path: repo/apps/shop", "shop"), argoApplication("vault", "path: repo/apps/Vault_1", "vault")
	open := func(namespace string) []string {
		return []string{"No findings", " " + namespace + ": ingress and egress of api, web"}
	}
	for name, tt := range map[string]struct {
		deployers string
		want      []string
	}{
		"two Applications":                {shop + vault, open("shop")},
		"one directory in two namespaces": {shop + vault + argoApplication("deny", "path: repo/apps/Vault_1", "shop"), []string{"AddressDenied: Deployment shop/web"}},
		"a directory's name":              {set(git, "{{path.basename}}"), open("shop")},
		"a prefix":                        {set(git, "team-{{path.basename}}"), open("team-shop")},
		"a suffix of a Go template":       {set(git, "{{ .path.basenameNormalized }}-prod"), open("shop-prod")},
		"elements of the path":            {set(git, "{{path[1]}}-{{index .path.segments 2}}"), open("apps-shop")},
		"a matrix with another parameter": {set("{matrix: {generators: ["+git+", {clusters: {}}]}}", "{{name}}-{{path.basename}}"), open("shop")},
		"a list":                          {argoApplicationSet(list, "repo/apps/{{dir}}", "team-{{ .team }}"), open("team-a")},
		"an excluded directory": {
			set("{git: {directories: [{path: 'repo/apps/*'}, {path: 'repo/apps/s*', exclude: true}]}}", "x-{{path.basename}}") + shop,
			append(open("shop"), "!x-shop"),
		},
		"an app of apps":               {argoApplication("root", "path: repo/apps", "argocd"), []string{"AddressDenied: Deployment default/web"}},
		"a recursive Application":      {argoApplication("all", "path: repo/apps, directory: {recurse: true}", "shop"), []string{"AddressDenied: Deployment shop/web"}},
		"Flux in its target namespace": {lintObject("kustomize.toolkit.fluxcd.io/v1", "Kustomization", "a", "spec: {path: repo/apps/shop, targetNamespace: shop}"), open("shop")},
	} {
		t.Run(name, func(t *testing.T) {
			_, got := lintTree(t, map[string]string{
				"repo/apps/shop/a.yaml":    withoutNamespace(lintServer() + lintClient("http://api")),
				"repo/apps/Vault_1/p.yaml": withoutNamespace(lintPolicy("closed", "podSelector: {}")), "repo/deployers.yaml": tt.deployers,
			})
			checkLintOutput(t, got, tt.want...)
		})
	}
}

func TestLintNeedsTheAPIServerOnlyForARoleThatPermitsRequests(t *testing.T) {
	const rbac, use = "rbac.authorization.k8s.io/v1", "{resources: [securitycontextconstraints], verbs: [use]}"
	for _, tt := range []struct {
		kind, fields string
		want         int
	}{
		{"Role", "rules: [" + use + "]", 0},
		{"Role", "rules: [" + use + ", {resources: [secrets], verbs: [get]}]", 0},
		{"Role", "rules: [" + use + ", {resources: [pods], verbs: [get]}]", 1},
		{"ClusterRole", "rules: [" + use + "]", 0},
		{"ClusterRole", "rules: []", 0},
		{"ClusterRole", "rules: [{resources: ['*'], verbs: [bind, escalate, approve, sign, attest]}]", 0},
		{"ClusterRole", "rules: [{resources: [users], verbs: [impersonate]}]", 1},
		{"ClusterRole", "rules: [{resources: [pods], verbs: ['*']}]", 1},
		{"ClusterRole", "rules: [{resources: [secrets], verbs: [watch]}]", 1},
		{"ClusterRole", "rules: [{nonResourceURLs: [/a], verbs: [post]}]", 1},
		{"ClusterRole", "aggregationRule: {clusterRoleSelectors: [{matchLabels: {a: b}}]}", 1},
	} {
		binding := lintObject(rbac, "RoleBinding", "b", "roleRef: {kind: "+tt.kind+", name: r}, subjects: [{kind: ServiceAccount, name: web}]")
		found := lintFindings(t, lintApp("web", "")+lintWebEgress("{ports: [{port: 53, protocol: UDP}, {port: 53}]}")+binding+lintObject(rbac, tt.kind, "r", tt.fields))
		if len(found) != tt.want {
			t.Errorf("%s with %s: got %d findings, want %d", tt.kind, tt.fields, len(found), tt.want)
		}
	}
}

func TestLintSaysThatTheInputLacksAnObjectOnlyIfAllAlternativesDo(t *testing.T) {
	web := func(image string) string {
		return lintApp("web", "image: "+image+", envFrom: [{configMapRef: {name: c}}]")
	}
	admits := func(app string) string {
		return lintPolicy(app, "podSelector: {}, ingress: [{from: [{podSelector: {matchLabels: {app: "+app+"}}}]}]")
	}
	monitor := lintObject("monitoring.coreos.com/v1", "PodMonitor", "m", "spec: {selector: {matchLabels: {app: api}}, podMetricsEndpoints: [{port: main}]}")
	for name, tt := range map[string]struct {
		shared, dev, prod string
		want              []string
	}{
		"a ConfigMap of one": {dev: lintObject("v1", "ConfigMap", "c", "data: {}"), want: []string{"ConfigMaps that are not in alternative repo/prod: shop/c", "!the input"}},
		"a target of one":    {shared: monitor + admits("web"), prod: lintServer(), want: []string{"port is not in alternative repo/dev: PodMonitor shop/m"}},
		"objects of none":    {shared: admits("debug"), want: []string{"ConfigMaps that are not in the input", "pods that are not in the input"}},
		"pods of each": {
			shared: admits("debug") + admits("canary"), dev: lintApp("debug", ""), prod: lintApp("canary", ""),
			want: []string{"pods that are not in alternatives repo/dev, repo/prod, in namespace shop", "!pods that are not in the input"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			_, got := lintTree(t, map[string]string{"repo/dev/a.yaml": web("a") + tt.dev, "repo/prod/a.yaml": web("b") + tt.prod, "repo/p.yaml": tt.shared})
			checkLintOutput(t, got, tt.want...)
		})
	}
}
