//go:build e2e

package workflows

import (
	"archive/tar"
	"compress/gzip"
	"fmt"
	"maps"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	shopIngress = "apiVersion: networking.k8s.io/v1\nkind: Ingress\nmetadata: {name: api}\nspec: {defaultBackend: {service: {name: api, port: {number: 8080}}}}\n"
	shopMonitor = "apiVersion: monitoring.coreos.com/v1\nkind: ServiceMonitor\nmetadata: {name: api}\n"
	shopCilium  = "apiVersion: cilium.io/v2\nkind: CiliumNetworkPolicy\nmetadata: {name: api}\nspec: {endpointSelector: {}, ingress: [{fromEndpoints: [{}]}]}\n"
	// unreadPolicies is what lint prints if a gap may lift the denial in shopApps.
	unreadPolicies = "unread policies in namespace default"
)

// when returns a template with a condition.
func when(condition, text string) string {
	return "{{ if " + condition + " }}\n" + text + "{{ end }}\n"
}

func hasAPI(api string) string { return fmt.Sprintf(".Capabilities.APIVersions.Has %q", api) }

// withFile returns a copy of files with another file.
func withFile(files map[string]string, name, text string) map[string]string {
	files = maps.Clone(files)
	files[name] = text
	return files
}

// packChart returns the archive of a chart named db that has one template.
func packChart(t *testing.T, template string) string {
	t.Helper()
	var data strings.Builder
	packed := gzip.NewWriter(&data)
	archive := tar.NewWriter(packed)
	fixture.Must(t, archive.AddFS(fstest.MapFS{
		"db/Chart.yaml":       {Data: []byte(strings.Replace(shopChart, "shop", "db", 1))},
		"db/templates/a.yaml": {Data: []byte(template)},
	}))
	fixture.Must(t, archive.Close())
	fixture.Must(t, packed.Close())
	return data.String()
}

func capabilityCases(t *testing.T) map[string]repositoryCase {
	t.Helper()
	// The gated text shares its file with the policy that denies.
	chart := func(text string) map[string]string {
		return map[string]string{"Chart.yaml": shopChart, "templates/apps.yaml": shopApps, "templates/deny.yaml": shopDeny + "---\n" + text}
	}
	cilium, oldIngress := hasAPI("cilium.io/v2"), strings.Replace(shopIngress, "/v1", "/v1beta1", 1)
	helper := `{{ define "hasCilium" }}{{ if ` + cilium + ` }}yes{{ end }}{{ end }}`
	return map[string]repositoryCase{
		"a built-in kind": {chart(when(hasAPI("networking.k8s.io/v1/Ingress"), shopIngress)), 1, []string{"RouteDenied"}},
		"a removed kind":  {chart(when(hasAPI("policy/v1beta1/PodSecurityPolicy"), shopAllow)), 1, []string{"AddressDenied"}},
		"a removed version that helm claims": {
			chart(when(hasAPI("networking.k8s.io/v1beta1"), oldIngress)), 1, []string{". (networking.k8s.io/v1beta1)"}},
		"a supported release": {
			withFile(chart(when(`semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version`, shopIngress)), "Chart.yaml", strings.Replace(shopChart, "}", ", kubeVersion: '1.30 - 1.31'}", 1)),
			1, []string{"RouteDenied"}},
		"a gated monitor": {chart(when(hasAPI("monitoring.coreos.com/v1"), shopMonitor)), 1, []string{"AddressDenied", ". (monitoring.coreos.com/v1)"}},
		"a gated policy":  {chart(when(cilium, shopCilium)), 0, []string{". (cilium.io/v2)", unreadPolicies}},
		"a gated rule": {
			chart(strings.Replace(shopDeny, "{name: deny}\nspec: {podSelector: {}}", "{name: b}\nspec:\n  podSelector: {}", 1) + when(hasAPI("example.com/v1/Mesh"), "  ingress: [{}]\n")),
			0, []string{". (example.com/v1/Mesh)", unreadPolicies}},
		"a policy that a helper gates": {
			withFile(chart(when(`include "hasCilium" .`, shopCilium)), "templates/_helpers.tpl", helper), 0, []string{". (cilium.io/v2)", unreadPolicies}},
		"a policy that a computed name gates": {
			chart(when(`.Capabilities.APIVersions.Has (printf "%s/v2" "cilium.io")`, shopCilium)), 0, []string{". (a computed name)", unreadPolicies}},
		"a gated policy in a packed subchart": {
			withFile(chart(""), "charts/db-1.0.0.tgz", packChart(t, when(cilium, shopCilium))), 0, []string{". (cilium.io/v2)", unreadPolicies}},
	}
}

func switchCases() map[string]repositoryCase {
	chart := func(dir, value, dependencies string) map[string]string {
		return map[string]string{
			"app/Chart.yaml": strings.Replace(shopChart, "}", ", dependencies: ["+dependencies+"]}", 1), "app/templates/apps.yaml": shopApps,
			dir + "/Chart.yaml":          strings.Replace(shopChart, "shop", "db", 1),
			dir + "/values.yaml":         "{netpol: false, global: {netpol: false}}",
			dir + "/templates/deny.yaml": when(".Values."+value, shopDeny),
		}
	}
	return map[string]repositoryCase{
		"the switch of a subchart": {chart("app/charts/other-name", "netpol", ""), 2, []string{"--set db.netpol=true"}},
		"the switch of an alias":   {chart("db", "netpol", "{name: db, version: 1.0.0, alias: cache, repository: 'file://../db'}"), 2, []string{"--set cache.netpol=true"}},
		"a global switch":          {chart("app/charts/db", "global.netpol", ""), 2, []string{"--set global.netpol=true"}},
		"the switch of the parent goes first": {
			withFile(chart("app/charts/db", "netpol", ""), "app/templates/deny.yaml", when(".Values.networkPolicy", shopDeny)), 2, []string{"--set networkPolicy=true"}},
	}
}

func fluxCases() map[string]repositoryCase {
	const (
		flux    = "{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: a, namespace: flux}, spec: {path: ./apps, targetNamespace: shop}}"
		argo    = "{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: a, namespace: argo}, spec: {source: {path: apps}, destination: {namespace: shop}}}"
		webhook = "{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: w}, " +
			"webhooks: [{name: w, clientConfig: {service: {name: api, namespace: old, port: 8080}}}]}"
		namespace = "{apiVersion: v1, kind: Namespace, metadata: {name: old, labels: {team: a}}}"
	)
	inOld := strings.NewReplacer("metadata: {name: ", "metadata: {namespace: old, name: ").Replace
	plain := map[string]string{"deploy.yaml": flux, "apps/shop/apps.yaml": inOld(shopApps), "apps/shop/deny.yaml": shopDeny}
	built := withFile(plain, "apps/shop/kustomization.yaml", "{namespace: old, resources: [apps.yaml, deny.yaml]}")
	allowTeam := strings.Replace(shopAllow, "[{podSelector: {}}]", "[{namespaceSelector: {matchLabels: {team: a}}}]", 1)
	release := func(metadata, spec string) map[string]string {
		return map[string]string{
			"chart/Chart.yaml": shopChart, "chart/templates/apps.yaml": shopApps + "---\n" + shopDeny,
			"deploy.yaml": "{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {" + metadata + "}, spec: {" + spec + "chart: {spec: {chart: ./chart}}}}",
		}
	}
	inShop, inOldNamespace := []string{"AddressDenied: Deployment shop/web"}, []string{"AddressDenied: Deployment old/web"}
	return map[string]repositoryCase{
		"a release in a target namespace":  {release("name: a, namespace: flux", "targetNamespace: b, "), 1, []string{"is release b-a in namespace b"}},
		"a release without a namespace":    {release("name: a", ""), 1, []string{"is release a in namespace default"}},
		"Flux moves a kustomization":       {built, 1, inShop},
		"Flux moves plain files":           {plain, 1, inShop},
		"Flux moves a webhook's reference": {withFile(withFile(plain, "apps/webhook.yaml", webhook), "apps/allow.yaml", shopAllow), 1, []string{"WebhookDenied"}},
		"Flux renames a Namespace": {
			withFile(withFile(plain, "apps/namespace.yaml", strings.Replace(namespace, "team: a", "team: b", 1)), "apps/allow.yaml", allowTeam), 1, inShop},
		"Flux moves an unread policy": {
			withFile(plain, "apps/allow.yaml", inOld(strings.Replace(shopAllow, "{podSelector: {}}]", "{ipBlock: {cidr: '${CIDR}'}}]", 1))), 0, []string{"unread policies in namespace shop"}},
		"Flux skips what its kustomization omits": {withFile(built, "apps/kustomization.yaml", "resources: []"), 1, inOldNamespace},
		"Argo CD keeps a namespace":               {withFile(built, "deploy.yaml", argo), 1, inOldNamespace},
	}
}

func schemaCases() map[string]repositoryCase {
	// Without the schema, the patch replaces the container, which loses the address that it dials.
	files := map[string]string{
		"kustomization.yaml":      "resources: [base]",
		"base/kustomization.yaml": "{resources: [all.yaml], openapi: {path: schema.json}, patches: [{path: patch.yaml}]}",
		"base/all.yaml":           strings.Replace(shopApps, "apps/v1\nkind: Deployment", "argoproj.io/v1alpha1\nkind: Rollout", 1) + "---\n" + shopDeny,
		"base/patch.yaml":         "{apiVersion: argoproj.io/v1alpha1, kind: Rollout, metadata: {name: web}, spec: {template: {spec: {containers: [{name: web, image: b}]}}}}",
		"base/schema.json": `{"definitions": {"Rollout": {"x-kubernetes-group-version-kind": [{"group": "argoproj.io", "kind": "Rollout", "version": "v1alpha1"}],
"properties": {"metadata": {"$ref": "SERVER/metadata.json"}, "spec": {"properties": {"template": {"properties": {"spec": {"properties": {"containers":
{"type": "array", "items": {"type": "object"}, "x-kubernetes-patch-merge-key": "name", "x-kubernetes-patch-strategy": "merge"}}}}}}}}}}}`,
	}
	return map[string]repositoryCase{
		"a local schema": {files, 1, []string{"AddressDenied: Rollout default/web"}},
		"a remote schema": {
			withFile(files, "base/kustomization.yaml", "{resources: [all.yaml], openapi: {path: SERVER/schema.json}}"), 0, []string{"remote or missing files of kustomizations: base"}},
	}
}
