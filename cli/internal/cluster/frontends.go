package cluster

import (
	"context"
	"fmt"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
)

// routeResources returns, by API group, the custom resources that send a proxy to a Service.
func routeResources() map[string][]string {
	return map[string][]string{
		"gateway.networking.k8s.io": {"httproutes", "grpcroutes", "tlsroutes", "tcproutes", "udproutes"},
		"traefik.io":                {"ingressroutes", "ingressroutetcps"},
		"networking.istio.io":       {"virtualservices"},
	}
}

// Frontends returns the Services and routes, for manifest.Source.LiveLists. A resource that the user may not list
// cluster-wide is read from the fallback namespaces. unchecked describes each resource that is forbidden there too,
// or whose API is unavailable.
func (c *Client) Frontends(ctx context.Context, fallback []string) (lists []byte, unchecked []string, err error) {
	routes, unavailable, err := c.servedResources(ctx, routeResources())
	if err != nil && !apierrors.IsForbidden(err) && !apierrors.IsNotFound(err) {
		return nil, nil, err
	}
	for _, r := range append([]Resource{Services, NewResource("networking.k8s.io", "ingresses")}, routes...) {
		list, err := c.ListPermitted(ctx, r, fallback)
		switch {
		case apierrors.IsForbidden(err):
			unchecked = append(unchecked, fmt.Sprintf("%s, which show how outside clients arrive", r))
		case isUnavailable(r.Group, err):
			unavailable = append(unavailable, r)
		case err != nil && !apierrors.IsNotFound(err):
			return nil, nil, err
		}
		lists = slices.Concat(lists, list, []byte("\n"))
	}
	for _, r := range unavailable {
		unchecked = append(unchecked, fmt.Sprintf("%s (the API is unavailable)", r))
	}
	return lists, unchecked, nil
}

// ListPermitted lists a resource cluster-wide, or in the fallback namespaces if RBAC forbids that.
func (c *Client) ListPermitted(ctx context.Context, r Resource, fallback []string) ([]byte, error) {
	list, err := c.List(ctx, r)
	if apierrors.IsForbidden(err) && len(fallback) > 0 {
		return c.listInNamespaces(ctx, r, fallback)
	}
	return list, err
}
