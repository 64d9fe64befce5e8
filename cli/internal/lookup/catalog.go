package lookup

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/internal/reservedkeys"
	"github.com/kithnet/kith/policy/flow"
)

// WithServices returns known plus the cluster's Services that n refers to. It queries the API server, because a
// snapshot has no Services.
func (r Resolver) WithServices(ctx context.Context, n names.Name, known names.Catalog) (names.Catalog, error) {
	if r.Client == nil || n.Kind != names.Service {
		return known, nil
	}
	services, err := r.Services(ctx, n)
	known.Services = slices.Concat(known.Services, services)
	return known, err
}

// Pods returns the pods in known that n refers to, and an error if there are none. A snapshot of a cluster lacks the
// pods without an IP and whatever the user may not read, so only the cluster can confirm that n does not exist.
func (r Resolver) Pods(ctx context.Context, n names.Name, known names.Catalog) ([]names.Object, error) {
	pods, err := known.Pods(n)
	e, missing := errors.AsType[*names.NotFoundError](err)
	if r.Client == nil || !missing {
		return pods, err
	}
	switch err := r.Check(ctx, n); {
	case err == nil && n.Kind.IsWorkload():
		return nil, fmt.Errorf("%s has no running pods: to evaluate its pod template, pass its manifest and the policies to kith policy check -f", n)
	case err == nil:
		return nil, fmt.Errorf("%s has no running pods", n)
	case !IsMissing(err) && n.Kind.IsWorkload():
		return nil, fmt.Errorf("%s has no running pods, and may not exist (%w)%s", n, err, names.DidYouMean(e.Similar))
	default:
		return nil, err
	}
}

// MeansAPIServer reports whether n is a name of the API server: the Service default/kubernetes, the selector of the API
// server peer, or the word api-server. That word may also be the name of a pod, Service or namespace.
func MeansAPIServer(n names.Name) bool {
	switch n.Kind {
	case names.Service:
		return n.Namespace == "default" && n.Name == "kubernetes"
	case names.Labels:
		return n.Selector.String() == reservedkeys.Peer+"="+reservedkeys.APIServer
	case names.Host, names.Namespace, names.Domain:
		return n.Text == reservedkeys.APIServer || n.Text == "kubernetes.default"
	}
	return false
}

// RecordedPod returns the pod at one end of a flow. It returns false if that end is not a known pod.
func RecordedPod(p flow.Endpoint) (names.Object, bool) {
	if p.Owner == nil || p.Pod == "" {
		return names.Object{}, false
	}
	return names.Object{Kind: names.Pod, Namespace: p.Namespace, Name: p.Pod, Labels: p.Labels, Controller: p.Workload}, true
}
