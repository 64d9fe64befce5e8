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

// planPath computes the path of a connection from the API objects. It first tries to read only the objects that the
// connection depends on. If RBAC forbids one of those requests, it instead reads all objects that the user may list.
// The name api-server means the API server, unless a pod or Service has that name. The first attempt lists further pods
// for an IP, a node's port, a CronJob or a misspelled name.
func planPath(ctx context.Context, k *cluster.Client, q why.Query) (cluster.Snapshot, why.Trace, error) {
	s, trace, err := planFromSelectedObjects(ctx, k, q)
	if apierrors.IsForbidden(err) || apierrors.IsNotFound(err) {
		s, trace, err = planFromPermittedObjects(ctx, k, q)
	}
	for _, t := range []*why.Target{&q.From, &q.To} {
		if errors.Is(err, why.ErrNotFound) && t.Kind == "" && t.Name == reservedkeys.APIServer {
			*t = t.AsAPIServer()
			return planPath(ctx, k, q)
		}
	}
	return s, trace, err
}

func planFromSelectedObjects(ctx context.Context, k *cluster.Client, q why.Query) (s cluster.Snapshot, trace why.Trace, err error) {
	selected, err := newSelection(ctx, k)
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
	model, err := BuildModel(s)
	if err == nil {
		trace, err = model.Plan(q)
	}
	if errors.Is(err, why.ErrNotFound) {
		err = cmp.Or(selected.explainMissing(ctx, model, q), err)
	}
	return s, trace, err
}

func planFromPermittedObjects(ctx context.Context, k *cluster.Client, q why.Query) (s cluster.Snapshot, trace why.Trace, err error) {
	s, unreadable, err := readPermitted(ctx, k, &q)
	if err != nil {
		return s, trace, err
	}
	model, err := BuildModel(s)
	if err != nil {
		return s, trace, err
	}
	if unreadable != nil {
		model, *unreadable = model.WithUnreadable(*unreadable)
	}
	trace, err = model.Plan(q)
	if errors.Is(err, why.ErrNotFound) && len(s.Unchecked) > 0 {
		err = fmt.Errorf("%w\nNot checked:\n  %s", err, strings.Join(s.Unchecked, "\n  "))
	}
	return s, trace, err
}

// readPermitted reads the cluster's objects, or at least those in the namespaces of both endpoints. If the user may
// read only one of the two namespaces, it reads that namespace and also returns the endpoint in the other one.
func readPermitted(ctx context.Context, k *cluster.Client, q *why.Query) (cluster.Snapshot, *why.Target, error) {
	for _, t := range []*why.Target{&q.From, &q.To} {
		if t.IsAPIServer() {
			*t = t.AsAPIServer() // kubernetes.default has the default namespace of the command until now
		}
	}
	endpoints := slices.DeleteFunc([]*why.Target{&q.From, &q.To}, func(t *why.Target) bool { return t.Address.IsValid() || len(t.Resolved) > 0 || t.Kind == "Node" })
	if len(endpoints) == 0 {
		// neither endpoint is in a namespace, so use the default namespace, which q.From.Namespace holds
		endpoints = append(endpoints, &q.From)
	}
	s, denied := k.SnapshotWithServices(ctx, endpoints[0].Namespace, endpoints[len(endpoints)-1].Namespace)
	if !apierrors.IsForbidden(denied) || endpoints[0].Namespace == endpoints[len(endpoints)-1].Namespace {
		return s, nil, denied
	}
	for i, other := range endpoints {
		domain := other.Kind == "" && strings.Contains(other.Name, ".")
		if other == &q.To && !domain && !other.IsAPIServer() && (other.Kind == "Service" || q.Port.Name != "" || q.Port == why.Port{}) {
			continue // the destination's port cannot be resolved without reading the destination's namespace
		}
		s, err := k.SnapshotWithServices(ctx, endpoints[1-i].Namespace)
		if err == nil && domain {
			return s, nil, nil
		} else if err == nil {
			return s, other, nil
		}
	}
	return s, nil, denied
}
