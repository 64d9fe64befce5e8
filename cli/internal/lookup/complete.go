package lookup

import (
	"cmp"
	"context"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/internal/names"
)

// Complete returns the names in syntax s that start with prefix, up to their next slash. A result that ends in a slash
// is incomplete. Objects that the user may not list are left out.
func (r Resolver) Complete(ctx context.Context, prefix string, s names.Syntax) []string {
	words := strings.Split(prefix, "/")
	var next []string
	switch len(words) {
	case 1:
		next = r.firstWords(ctx, s)
	case 2:
		if kind := names.ParseKind(words[0]); kind != "" {
			next = r.objectNames(ctx, kind, r.Namespace)
		}
		if names.ParseKind(words[0]) == "" || r.getNamespace(ctx, words[0]) == nil {
			kind := cmp.Or(s.QualifiedKind, names.Pod)
			next = slices.Concat(next, r.objectNames(ctx, kind, words[0]), kindPrefixes())
		}
	case 3:
		if kind := names.ParseKind(words[1]); kind != "" {
			next = r.objectNames(ctx, kind, words[0])
		}
	}
	var all []string
	for _, word := range next {
		if name := prefix[:strings.LastIndexByte(prefix, '/')+1] + word; strings.HasPrefix(name, prefix) {
			all = append(all, name)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

func kindPrefixes() []string { return []string{"cronjob/", "deploy/", "ds/", "job/", "sts/", "svc/"} }

func (r Resolver) firstWords(ctx context.Context, s names.Syntax) []string {
	all := kindPrefixes()
	if s.QualifiedKind != names.Workload {
		all = append(all, "node/")
	}
	for _, namespace := range r.Namespaces(ctx) {
		all = append(all, namespace+"/")
		if s.UnqualifiedKind == names.Namespace {
			all = append(all, namespace)
		}
	}
	if s.UnqualifiedKind != names.Namespace {
		all = append(all, r.objectNames(ctx, s.UnqualifiedKind, r.Namespace)...)
	}
	return all
}

// Namespaces returns the names of all namespaces, or only the default one if the user may not list them.
func (r Resolver) Namespaces(ctx context.Context) []string {
	all := r.objectNames(ctx, names.Namespace, "")
	if len(all) == 0 && r.Namespace != "" {
		return []string{r.Namespace}
	}
	return all
}

func (r Resolver) objectNames(ctx context.Context, kind names.Kind, namespace string) (all []string) {
	kinds := kindsOf(kind)
	if kind == names.Workload {
		kinds = []names.Kind{names.Deployment, names.StatefulSet, names.DaemonSet, names.CronJob}
	}
	for _, k := range kinds {
		found, _ := r.list(ctx, k, namespace, metav1.ListOptions{}) // completion cannot report errors
		for _, o := range found {
			all = append(all, o.Name)
		}
	}
	return all
}
