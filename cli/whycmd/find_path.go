package whycmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/reservedkeys"
	"github.com/kithnet/kith/policy/why"
)

// findPath computes the path of a connection from the API objects. It first tries to read only the objects that the
// connection depends on. If RBAC forbids one of those requests, it instead reads all objects that the user may list.
// If no pod or Service is named api-server, it tries again with the API server. Even the first attempt must list pods
// if a target is an IP, a node's port, a CronJob or a misspelled name.
func findPath(ctx context.Context, client *cluster.Client, q why.Query) (cluster.Snapshot, why.Trace, error) {
	s, trace, err := findPathInSelectedObjects(ctx, client, q)
	if apierrors.IsForbidden(err) || apierrors.IsNotFound(err) {
		s, trace, err = findPathInPermittedObjects(ctx, client, q)
	}
	for _, t := range []*why.Target{&q.From, &q.To} {
		if errors.Is(err, why.ErrNotFound) && t.Kind == "" && t.Name == reservedkeys.APIServer {
			*t = t.AsAPIServer()
			return findPath(ctx, client, q)
		}
	}
	return s, trace, err
}

func findPathInSelectedObjects(ctx context.Context, client *cluster.Client, q why.Query) (s cluster.Snapshot, trace why.Trace, err error) {
	selected, err := newSelection(ctx, client)
	if err != nil {
		return s, trace, err
	}
	if err := selected.addTarget(ctx, q.From, why.Port{}); err != nil {
		return s, trace, err
	}
	if err := selected.addTarget(ctx, q.To, q.Port); err != nil {
		return s, trace, err
	}
	if s, err = selected.snapshot(ctx); err != nil {
		return s, trace, err
	}
	whySnapshot, err := ToWhySnapshot(s)
	if err == nil {
		trace, err = whySnapshot.FindPath(q)
	}
	if errors.Is(err, why.ErrNotFound) {
		err = cmp.Or(selected.explainMissing(ctx, whySnapshot, q), err)
	}
	return s, trace, err
}

func findPathInPermittedObjects(ctx context.Context, client *cluster.Client, q why.Query) (s cluster.Snapshot, trace why.Trace, err error) {
	s, unreadable, err := readPermitted(ctx, client, &q)
	if err != nil {
		return s, trace, err
	}
	whySnapshot, err := ToWhySnapshot(s)
	if err != nil {
		return s, trace, err
	}
	if unreadable != nil {
		whySnapshot, *unreadable = whySnapshot.WithUnreadable(*unreadable)
	}
	trace, err = whySnapshot.FindPath(q)
	if errors.Is(err, why.ErrNotFound) && len(s.MissingPermissions) > 0 {
		err = fmt.Errorf("%w\nNot checked:\n  %s", err, strings.Join(s.MissingPermissions, "\n  "))
	}
	return s, trace, err
}

// readPermitted reads the cluster's objects, or at least those in the namespaces of both endpoints. If the user may
// read only one of the two namespaces, it reads that namespace and also returns the endpoint in the other one.
func readPermitted(ctx context.Context, client *cluster.Client, q *why.Query) (cluster.Snapshot, *why.Target, error) {
	for _, t := range []*why.Target{&q.From, &q.To} {
		if t.IsAPIServer() {
			*t = t.AsAPIServer() // replaces the command's default namespace with that of the API server's Service
		}
	}
	endpoints := slices.DeleteFunc([]*why.Target{&q.From, &q.To}, func(t *why.Target) bool { return t.Address.IsValid() || len(t.ResolvedIPs) > 0 || t.Kind == "Node" })
	if len(endpoints) == 0 {
		// neither endpoint is in a namespace, so use the default namespace, which q.From.Namespace holds
		endpoints = append(endpoints, &q.From)
	}
	s, readErr := client.SnapshotWithServices(ctx, endpoints[0].Namespace, endpoints[len(endpoints)-1].Namespace)
	if !apierrors.IsForbidden(readErr) || endpoints[0].Namespace == endpoints[len(endpoints)-1].Namespace {
		return s, nil, readErr
	}
	for i, other := range endpoints {
		domain := other.Kind == "" && strings.Contains(other.Name, ".")
		if other == &q.To && !domain && !other.IsAPIServer() && (other.Kind == "Service" || q.Port.Name != "" || q.Port == why.Port{}) {
			continue // the destination's port cannot be resolved without reading the destination's namespace
		}
		s, err := client.SnapshotWithServices(ctx, endpoints[1-i].Namespace)
		if err == nil && domain {
			return s, nil, nil
		} else if err == nil {
			return s, other, nil
		}
	}
	return s, nil, readErr
}
