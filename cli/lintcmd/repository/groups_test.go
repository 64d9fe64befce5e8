package repository

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// testPart returns a part for "PATH: OBJECT...". An object is KIND/NAMESPACE/NAME, where KIND is app or policy. It may
// be followed by @FILE, which is its source, and by =VERSION, which changes its content and its labels.
func testPart(t *testing.T, text string) *part {
	t.Helper()
	path, names, _ := strings.Cut(text, ":")
	p := &part{path: path}
	for name := range strings.FieldsSeq(names) {
		name, version, _ := strings.Cut(name, "=")
		name, file, hasFile := strings.Cut(name, "@")
		if !hasFile {
			file = path + "/" + name
		}
		id := strings.Split(name, "/")
		format := "{apiVersion: v1, kind: Pod, metadata: {namespace: %s, name: %s, labels: {v: v%s}}, spec: {hostname: v%[3]s}}"
		if id[0] == "policy" {
			format = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {namespace: %s, name: %s}, spec: {ingress: [{ports: [{port: v%s}]}]}}"
		}
		objects, err := parseObjects(file, fmt.Appendf(nil, format, id[1], id[2], version))
		if err != nil {
			t.Fatal(err)
		}
		p.objects = append(p.objects, objects...)
	}
	p.hasAssumedNamespace = strings.HasPrefix(path, "charts/")
	return p
}

// describeGroups returns the members of each group, and then its uncertain parts with a question mark.
func describeGroups(groups []group) (all []string) {
	for _, g := range groups {
		var paths []string
		for _, p := range g.members {
			paths = append(paths, p.path)
		}
		for _, p := range g.uncertain {
			paths = append(paths, p.path+"?")
		}
		all = append(all, strings.Join(paths, " "))
	}
	return slices.Sorted(slices.Values(all))
}

func TestGroupsSeparateAlternativesAndJoinTheRest(t *testing.T) {
	for name, tt := range map[string]struct{ parts, want []string }{
		"policies beside apps": {
			[]string{"apps: app/a/web", "policies: policy/a/deny"},
			[]string{"apps policies"},
		},
		"overlays in different namespaces": {
			[]string{"k/dev: app/dev/web@base", "k/prod: app/prod/web@base", "policies: policy/prod/deny"},
			[]string{"k/dev policies", "k/prod policies"},
		},
		"overlays with a prefix": {
			[]string{"overlays/a: app/a/a-web@base", "overlays/b: app/a/b-web@base"},
			[]string{"overlays/a", "overlays/b"},
		},
		"overlays with a prefix and a label": {
			[]string{"overlays/a: app/a/a-web@base=a", "overlays/b: app/a/b-web@base=b"},
			[]string{"overlays/a overlays/b?", "overlays/b overlays/a?"},
		},
		"overlays that each add a workload": {
			[]string{"k/dev: app/a/web@base app/a/debug", "k/prod: app/a/web@base app/a/backup"},
			[]string{"k/dev k/prod?", "k/prod k/dev?"},
		},
		"overlays of policies": {
			[]string{"apps: app/a/web", "dev: policy/a/deny@base policy/a/allow", "prod: policy/a/deny@base"},
			[]string{"apps dev", "apps prod"},
		},
		"applications that each have a database from one manifest": {
			[]string{"a: app/a/a app/a/db@base", "b: app/b/b app/b/db@base"},
			[]string{"a b"},
		},
		"applications from one template": {
			[]string{"apps/a: app/a/a@base=a policy/a/deny@shared", "apps/b: app/b/b@base=b policy/b/deny@shared"},
			[]string{"apps/a apps/b"},
		},
		"environments in their own namespaces": {
			[]string{"a/dev: app/dev/a@a", "a/prod: app/prod/a@a", "b/dev: app/dev/b@b", "b/prod: app/prod/b@b", "shared: app/c/c"},
			[]string{"a/dev b/dev shared", "a/prod b/prod shared"},
		},
		"environments that only their directories tell apart": {
			[]string{"a/dev: app/a/a@a", "a/prod: app/a/a@a", "infra/dev: policy/a/x=1", "infra/prod: policy/a/x=2"},
			[]string{"a/dev infra/dev", "a/prod infra/prod"},
		},
		"environments with policies of other names": {
			[]string{"a/dev: app/a/a=1", "a/prod: app/a/a=2", "net/dev: policy/a/x", "net/prod: policy/a/y"},
			[]string{"a/dev net/dev", "a/prod net/prod"},
		},
		"environments in the names of files": {
			[]string{"app-dev.yaml: app/a/a=1", "app-prod.yaml: app/a/a=2", "net/dev.yaml: policy/a/x=1", "net/prod.yaml: policy/a/x=2"},
			[]string{"app-dev.yaml net/dev.yaml", "app-prod.yaml net/prod.yaml"},
		},
		"an environment whose name contains another": {
			[]string{"a/pre-prod: app/a/a=1", "a/prod: app/a/a=2", "net/pre-prod: policy/a/x", "net/prod: policy/a/y"},
			[]string{"a/pre-prod net/pre-prod", "a/prod net/prod"},
		},
		"policies that lie beside only one copy": {
			[]string{"k8s/dev: app/a/a=1 policy/a/deny", "k8s/net: policy/a/allow", "prod: app/a/a=2 policy/a/deny"},
			[]string{"k8s/dev k8s/net", "prod k8s/net?"},
		},
		"environments that nothing tells apart": {
			[]string{"a/dev: app/a/a@a", "a/prod: app/a/a@a", "b/test: app/b/b@b", "b/live: app/b/b@b"},
			[]string{"a/dev b/test? b/live?", "a/prod b/test? b/live?", "b/live a/dev? a/prod?", "b/test a/dev? a/prod?"},
		},
		"clusters": {
			[]string{"c/x/flux: app/f/f", "c/x/net: policy/a/deny", "c/y/apps: app/a/web", "c/y/flux: app/f/f"},
			[]string{"c/x/flux c/x/net", "c/y/apps c/y/flux c/x/flux? c/x/net?"},
		},
		"a disagreement that does not divide the directories": {
			[]string{"apps/a: app/a/a policy/a/x=1", "platform/b: app/b/b policy/a/x=2", "platform/policies: policy/a/deny"},
			[]string{"apps/a platform/policies platform/b?", "platform/b platform/policies apps/a?"},
		},
		"a chart and plain manifests of one application": {
			[]string{"helm/shop: app/a/web", "k8s/apps: app/a/web", "k8s/policies: policy/a/deny"},
			[]string{"helm/shop k8s/apps? k8s/policies?", "k8s/apps k8s/policies"},
		},
		"a copy of one workload": {
			[]string{"k8s/apps: app/a/web app/a/api policy/a/allow", "k8s/canary: app/a/web", "k8s/policies: policy/a/deny"},
			[]string{"k8s/apps k8s/policies", "k8s/canary k8s/policies k8s/apps?"},
		},
		"applications that share a policy": {
			[]string{"a: app/a/a policy/a/deny", "b: app/a/b policy/a/deny"},
			[]string{"a b"},
		},
		"applications that disagree on a policy": {
			[]string{"a: app/a/a policy/a/x=1", "b: app/a/b policy/a/x=2"},
			[]string{"a b?", "b a?"},
		},
		"a chart that isolates an assumed namespace": {
			[]string{"charts/a: app/a/a policy/a/deny", "charts/b: app/a/b", "policies: policy/a/dns"},
			[]string{"charts/a policies charts/b?", "charts/b policies charts/a?"},
		},
	} {
		var parts []*part
		for _, text := range tt.parts {
			parts = append(parts, testPart(t, text))
		}
		if got := describeGroups(groupParts(parts)); !slices.Equal(got, tt.want) {
			t.Errorf("%s: got groups %q, want %q", name, got, tt.want)
		}
		// Replace each name, and reverse the order.
		original := map[*part]string{}
		for _, p := range parts {
			rename := func(name string) string { return fmt.Sprintf("%x", name) }
			original[p], p.path = p.path, regexp.MustCompile(`[a-z]+`).ReplaceAllStringFunc(p.path, rename)
		}
		slices.Reverse(parts)
		groups := groupParts(parts)
		for p, path := range original {
			p.path = path
		}
		for _, g := range groups {
			slices.Reverse(g.members)
			slices.Reverse(g.uncertain)
		}
		if got := describeGroups(groups); !slices.Equal(got, tt.want) {
			t.Errorf("%s, renamed: got groups %q, want %q", name, got, tt.want)
		}
	}
}

func TestManyAlternativesDoNotRepeatUnrelatedParts(t *testing.T) {
	const tenants = 50
	parts := []*part{testPart(t, "platform: app/platform/proxy")}
	for i := range tenants {
		parts = append(parts, testPart(t, fmt.Sprintf("tenants/t%d: app/t%[1]d/web@base", i)))
	}
	groups, repeats := groupParts(parts), 0
	for _, g := range groups {
		if slices.Contains(g.members, parts[0]) {
			repeats++
		} else if !slices.Contains(g.uncertain, parts[0]) || !slices.Contains(g.omittedParts, parts[0]) {
			t.Errorf("%s: the platform is neither a member, nor uncertain and listed as omitted", g.name)
		}
	}
	if len(groups) != tenants || repeats != maxFullGroups {
		t.Errorf("got %d groups, %d with the platform, want %d and %d", len(groups), repeats, tenants, maxFullGroups)
	}
}

func TestRootsAreIncludedOnlyByKustomizationsThatFailed(t *testing.T) {
	base, component := &kustomization{dir: "base"}, &kustomization{dir: "component", isComponent: true}
	dev, prod := &kustomization{dir: "dev", includes: []*kustomization{base}}, &kustomization{dir: "prod", includes: []*kustomization{base}}
	failure := fmt.Errorf("failed")
	for want, failures := range map[string]map[*kustomization]error{"dev prod": nil, "prod": {dev: failure}, "base": {dev: failure, prod: failure}} {
		var got []string
		for _, k := range roots([]*kustomization{base, component, dev, prod}, failures, nil) {
			got = append(got, k.dir)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("got roots %q, want %q", got, want)
		}
	}
}
