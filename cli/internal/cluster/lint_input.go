package cluster

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes/scheme"
)

// lintResources returns, by API group, what lint reads besides a Snapshot: the objects that declare connections,
// and other plugins' policies. It must never include Secrets.
func lintResources() map[string][]string {
	all := map[string][]string{
		"apps":                         {"deployments", "statefulsets", "daemonsets"},
		"batch":                        {"cronjobs", "jobs"},
		"networking.k8s.io":            {"ingresses", "ingressclasses"},
		"monitoring.coreos.com":        {"servicemonitors", "podmonitors"},
		"admissionregistration.k8s.io": {"validatingwebhookconfigurations", "mutatingwebhookconfigurations"},
		"apiregistration.k8s.io":       {"apiservices"},
		"apiextensions.k8s.io":         {crdResource},
		"rbac.authorization.k8s.io":    {"roles", "clusterroles", "rolebindings", "clusterrolebindings"},
		"discovery.k8s.io":             {"endpointslices"},
		"policy.networking.k8s.io":     {"adminnetworkpolicies"},
		"cilium.io":                    {"ciliumnetworkpolicies", "ciliumclusterwidenetworkpolicies"},
		"crd.projectcalico.org":        {"networkpolicies", "globalnetworkpolicies"},
		"projectcalico.org":            {"networkpolicies", "globalnetworkpolicies"},
		"crd.antrea.io":                {"networkpolicies", "clusternetworkpolicies"},
		"networking.k8s.aws":           {"applicationnetworkpolicies", "clusternetworkpolicies"},
		"networking.gke.io":            {"fqdnnetworkpolicies"},
	}
	maps.Copy(all, routeResources())
	return all
}

// LintInput is what lint reads from a cluster.
type LintInput struct {
	Lists                    io.Reader // for manifest.LiveSource
	UnreadInputs             []string  // describes what the user may not list, and what is unavailable
	HasUnreadForeignPolicies bool      // UnreadInputs includes another plugin's policies
}

// ReadLintInput does not need Kith in the cluster. A resource that the user may not list cluster-wide is read from the
// fallback namespaces.
func (c *Client) ReadLintInput(ctx context.Context, fallback ...string) (d LintInput, err error) {
	fallback = slices.Compact(slices.Sorted(slices.Values(fallback)))
	s, err := c.Snapshot(ctx, fallback...)
	if err != nil {
		return d, err
	}
	resources, unavailable, err := c.servedResources(ctx, lintResources())
	if err != nil {
		return d, err
	}
	var forbidden []string
	if s.lacks(ClusterNetworkPolicies("")) {
		forbidden = append(forbidden, "ClusterNetworkPolicies (which can override any finding)")
	}
	resources = append(resources, Services, NewResource("", "configmaps"), NewResource("", "serviceaccounts"))
	lists, errs, usedFallback := make([][]byte, len(resources)), make([]error, len(resources)), make([]bool, len(resources))
	var group sync.WaitGroup
	for i, r := range resources {
		group.Go(func() {
			if r.Resource == crdResource {
				lists[i], errs[i] = c.listWithoutSchemas(ctx, r)
			} else if lists[i], errs[i] = c.List(ctx, r); apierrors.IsForbidden(errs[i]) && len(fallback) > 0 {
				lists[i], errs[i] = c.listInNamespaces(ctx, r, fallback)
				usedFallback[i] = errs[i] == nil
			}
		})
	}
	group.Wait()
	parts, readFromStorage := []io.Reader{s.Manifests()}, map[schema.GroupResource]bool{}
	for i, r := range resources {
		// A cluster-scoped resource is not found in a namespace.
		if err := errs[i]; apierrors.IsForbidden(err) || apierrors.IsNotFound(err) {
			forbidden = append(forbidden, r.Resource)
			d.HasUnreadForeignPolicies = d.HasUnreadForeignPolicies || isForeignPolicy(r)
		} else if isUnavailable(r.Group, err) || err != nil && r.Resource == crdResource { // the CRDs can be too large for the timeout
			unavailable = append(unavailable, r)
		} else if err != nil {
			return d, err
		} else if r.Group == calicoStorageGroup && !usedFallback[i] {
			readFromStorage[NewResource(calicoAPIGroup, r.Resource).GroupResource()] = true
		}
		parts = append(parts, strings.NewReader("\n"), bytes.NewReader(lists[i]))
	}
	unavailable = slices.DeleteFunc(unavailable, func(r Resource) bool { return readFromStorage[r.GroupResource()] })
	if !s.HasAllPods() || s.lacks(NetworkPolicies) || slices.Contains(usedFallback, true) {
		forbidden = slices.Insert(forbidden, 0, "objects outside namespace "+strings.Join(fallback, ", "))
	}
	d.Lists = io.MultiReader(parts...)
	d.describeUnread(forbidden, unavailable)
	return d, nil
}

const crdResource = "customresourcedefinitions"

// listWithoutSchemas lists the CRDs that have a conversion webhook. The schemas of a cluster can have hundreds of
// megabytes, and no selector excludes them, so it reads small pages and drops the schemas.
func (c *Client) listWithoutSchemas(ctx context.Context, crds Resource) ([]byte, error) {
	var list jsonList
	err := EachItem(ctx, c.Dynamic(crds).List, metav1.ListOptions{Limit: 50}, func(u *unstructured.Unstructured) error {
		if strategy, _, _ := unstructured.NestedString(u.Object, "spec", "conversion", "strategy"); strategy != "Webhook" {
			return nil
		}
		versions, _, _ := unstructured.NestedFieldNoCopy(u.Object, "spec", "versions")
		items, _ := versions.([]any)
		for _, item := range items {
			version, _ := item.(map[string]any)
			delete(version, "schema")
		}
		unstructured.RemoveNestedField(u.Object, "metadata", "annotations", corev1.LastAppliedConfigAnnotation)
		return list.add(u)
	})
	return list.bytes(), RequestError("list", crds, err)
}

func (d *LintInput) describeUnread(forbidden []string, unavailable []Resource) {
	d.HasUnreadForeignPolicies = d.HasUnreadForeignPolicies || slices.ContainsFunc(unavailable, isForeignPolicy)
	if d.HasUnreadForeignPolicies {
		d.UnreadInputs = []string{"all declared connections, because another plugin's policies may allow them"}
	}
	if len(forbidden) > 0 {
		d.UnreadInputs = append(d.UnreadInputs, "what you may not list: "+strings.Join(forbidden, ", "))
	}
	var names []string
	for _, r := range unavailable {
		names = append(names, r.String())
	}
	if len(names) > 0 {
		d.UnreadInputs = append(d.UnreadInputs, "resources whose API is unavailable: "+strings.Join(names, ", "))
	}
}

// Calico's aggregated API serves the policies that it stores in custom resources of the same names.
const calicoAPIGroup, calicoStorageGroup = "projectcalico.org", "crd.projectcalico.org"

func isForeignPolicy(r Resource) bool {
	return strings.HasSuffix(r.Resource, "networkpolicies") && r.Group != "policy.networking.k8s.io"
}

// isUnavailable reports whether the error of a list means that the server of an add-on's API group is down, such as an
// aggregated API server or a conversion webhook. The API server answers 429 while it cannot fill its cache. The same
// error in a built-in group means that the API server itself is failing.
func isUnavailable(group string, err error) bool {
	isServerError := apierrors.IsServiceUnavailable(err) || apierrors.IsInternalError(err) || apierrors.IsTimeout(err) || apierrors.IsTooManyRequests(err)
	return isServerError && !scheme.Scheme.IsGroupRegistered(group)
}

// servedResources returns the preferred version of each wanted resource that the API server has. A list cannot tell,
// because RBAC also forbids listing a resource that does not exist. unavailable has the wanted resources that may be in
// a version whose server is down.
func (c *Client) servedResources(ctx context.Context, wanted map[string][]string) (all, unavailable []Resource, err error) {
	var groups metav1.APIGroupList
	if err := c.API.Discovery().RESTClient().Get().AbsPath("/apis").Do(ctx).Into(&groups); err != nil {
		return nil, nil, fmt.Errorf("discover API groups: %w", err)
	}
	for _, group := range groups.Groups {
		missing, isDown := slices.Clone(wanted[group.Name]), false
		for _, v := range group.Versions {
			if len(missing) == 0 {
				break
			}
			var list metav1.APIResourceList
			err := c.API.Discovery().RESTClient().Get().AbsPath("/apis", v.GroupVersion).Do(ctx).Into(&list)
			// Any error counts, because the request can time out before the API server gives up on an unreachable
			// server.
			if err != nil && ctx.Err() == nil && !scheme.Scheme.IsGroupRegistered(group.Name) {
				isDown = true
			} else if err != nil {
				return nil, nil, fmt.Errorf("discover API %s: %w", v.GroupVersion, err)
			}
			for _, found := range list.APIResources {
				if i := slices.Index(missing, found.Name); i >= 0 {
					r := NewResource(group.Name, found.Name)
					r.Version = v.Version
					all, missing = append(all, r), slices.Delete(missing, i, i+1)
				}
			}
		}
		if isDown {
			for _, name := range missing {
				unavailable = append(unavailable, NewResource(group.Name, name))
			}
		}
	}
	return all, unavailable, nil
}
