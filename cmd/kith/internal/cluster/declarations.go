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

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// declaringResources returns, by API group, what lint reads besides a Snapshot: the objects that declare connections,
// and other plugins' policies. It must never include Secrets.
func declaringResources() map[string][]string {
	all := map[string][]string{
		"apps":                         {"deployments", "statefulsets", "daemonsets"},
		"batch":                        {"cronjobs", "jobs"},
		"networking.k8s.io":            {"ingresses", "ingressclasses"},
		"monitoring.coreos.com":        {"servicemonitors", "podmonitors"},
		"admissionregistration.k8s.io": {"validatingwebhookconfigurations", "mutatingwebhookconfigurations"},
		"apiregistration.k8s.io":       {"apiservices"},
		"rbac.authorization.k8s.io":    {"roles", "rolebindings", "clusterrolebindings"},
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

// Declarations is the input of lint.
type Declarations struct {
	Lists                io.Reader // for manifest.Live
	Unread               []string  // describes what the user may not list
	LacksForeignPolicies bool      // Unread includes another plugin's policies
}

// Declarations does not need Kith in the cluster. A resource that the user may not list cluster-wide is read from the
// fallback namespaces.
func (c *Client) Declarations(ctx context.Context, fallback ...string) (d Declarations, err error) {
	fallback = slices.Compact(slices.Sorted(slices.Values(fallback)))
	s, err := c.Snapshot(ctx, fallback...)
	if err != nil {
		return d, err
	}
	resources, err := c.served(ctx, declaringResources())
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
			if lists[i], errs[i] = c.List(ctx, r); apierrors.IsForbidden(errs[i]) && len(fallback) > 0 {
				lists[i], errs[i] = c.listInNamespaces(ctx, r, fallback)
				usedFallback[i] = errs[i] == nil
			}
		})
	}
	group.Wait()
	parts := []io.Reader{s.Manifests()}
	for i, r := range resources {
		// A cluster-scoped resource is not found in a namespace.
		if err := errs[i]; apierrors.IsForbidden(err) || apierrors.IsNotFound(err) {
			forbidden = append(forbidden, r.Resource)
			if strings.HasSuffix(r.Resource, "networkpolicies") && r.Group != "policy.networking.k8s.io" {
				d.LacksForeignPolicies = true
			}
		} else if err != nil {
			return d, err
		}
		parts = append(parts, strings.NewReader("\n"), bytes.NewReader(lists[i]))
	}
	if !s.HasAllPods() || s.lacks(NetworkPolicies) || slices.Contains(usedFallback, true) {
		forbidden = slices.Insert(forbidden, 0, "objects outside namespace "+strings.Join(fallback, ", "))
	}
	if d.LacksForeignPolicies {
		d.Unread = []string{"all declared connections, because another plugin's policies may allow them"}
	}
	if len(forbidden) > 0 {
		d.Unread = append(d.Unread, "what you may not list: "+strings.Join(forbidden, ", "))
	}
	d.Lists = io.MultiReader(parts...)
	return d, nil
}

// served returns the preferred version of each wanted resource that the API server has. A list cannot tell, because
// RBAC also forbids listing a resource that does not exist.
func (c *Client) served(ctx context.Context, wanted map[string][]string) (all []Resource, err error) {
	var groups metav1.APIGroupList
	if err := c.API.Discovery().RESTClient().Get().AbsPath("/apis").Do(ctx).Into(&groups); err != nil {
		return nil, fmt.Errorf("discover API groups: %w", err)
	}
	for _, group := range groups.Groups {
		missing := slices.Clone(wanted[group.Name])
		for _, v := range group.Versions {
			if len(missing) == 0 {
				break
			}
			var list metav1.APIResourceList
			if err := c.API.Discovery().RESTClient().Get().AbsPath("/apis", v.GroupVersion).Do(ctx).Into(&list); err != nil {
				return nil, fmt.Errorf("discover API %s: %w", v.GroupVersion, err)
			}
			for _, found := range list.APIResources {
				if i := slices.Index(missing, found.Name); i >= 0 {
					r := NewResource(group.Name, found.Name)
					r.Version = v.Version
					all, missing = append(all, r), slices.Delete(missing, i, i+1)
				}
			}
		}
	}
	return all, nil
}
