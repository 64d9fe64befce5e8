// Package lookup resolves the names on a command line with the API server, and completes them.
//
// It reports that a name does not exist only if the API server confirmed that. A request that RBAC forbids, or that
// fails, leaves the question open.
package lookup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/names"
)

// Resolver looks up names in a cluster.
type Resolver struct {
	// Client is nil if the command uses no cluster. Every lookup then fails with errOffline.
	Client *cluster.Client
	// Namespace is the default for names that have none. It is empty for all namespaces.
	Namespace string
	// IsRecordedNamespace, if not nil, reports whether flow records show that a namespace exists.
	IsRecordedNamespace func(string) bool
}

// errOffline is the result of a lookup without a cluster.
var errOffline = errors.New("the API server is not used")

// IsMissing reports whether err means that a name certainly matches nothing.
func IsMissing(err error) bool {
	_, missing := errors.AsType[*names.NotFoundError](err)
	return missing
}

// Parse parses a name without applying the default namespace. A namespace that is spelled like a kind takes precedence
// over the kind if it is in known or in the cluster.
func (r Resolver) Parse(ctx context.Context, text string, s names.Syntax, known names.Catalog) (names.Name, error) {
	s.IsNamespace = func(name string) bool {
		return known.HasNamespace(name) || r.getNamespace(ctx, name) == nil || r.IsRecordedNamespace != nil && r.IsRecordedNamespace(name)
	}
	n, err := names.Parse(text, s)
	if err != nil {
		return n, fmt.Errorf("%s: %w", text, err)
	}
	return n, nil
}

func (r Resolver) getNamespace(ctx context.Context, name string) error {
	if r.Client == nil {
		return errOffline
	}
	if len(validation.IsDNS1123Label(name)) > 0 {
		return apierrors.NewNotFound(cluster.Namespaces.GroupResource(), name)
	}
	_, err := r.Client.API.CoreV1().Namespaces().Get(ctx, name, metav1.GetOptions{})
	return cluster.RequestError("get", cluster.Namespaces.In(name), err)
}

// Check returns nil if n matches an object or is an address or domain, and a *names.NotFoundError if it matches none.
// Any other error means that the result is unknown.
func (r Resolver) Check(ctx context.Context, n names.Name) error {
	if len(kindsOf(n.Kind)) == 0 {
		return nil
	}
	if n.Kind == names.Namespace && !n.HasWildcard() {
		if err := r.getNamespace(ctx, n.Name); !apierrors.IsNotFound(err) {
			return err
		}
		return r.notFound(ctx, n)
	}
	var unknown error
	for _, kind := range kindsOf(n.Kind) {
		found, err := r.list(ctx, kind, n.SingleNamespace(), serverSideFilter(n, kind))
		if slices.ContainsFunc(found, n.Matches) {
			return nil
		}
		if unknown == nil {
			unknown = err
		}
	}
	if unknown != nil {
		return unknown
	}
	return r.notFound(ctx, n)
}

func workloadKinds() []names.Kind {
	return []names.Kind{names.Deployment, names.StatefulSet, names.DaemonSet, names.CronJob, names.Job, names.ReplicaSet}
}

// kindsOf returns the kinds of API objects that a name of kind k can match.
func kindsOf(k names.Kind) []names.Kind {
	switch k {
	case names.IP, names.CIDR, names.Domain:
		return nil
	case names.Labels:
		return []names.Kind{names.Pod}
	case names.Host:
		return []names.Kind{names.Pod, names.Service}
	case names.Workload:
		return append(workloadKinds(), names.Pod) // a pod's controller may be a custom resource
	}
	return []names.Kind{k}
}

// serverSideFilter returns selectors that include all objects of one kind that n matches.
func serverSideFilter(n names.Name, kind names.Kind) metav1.ListOptions {
	switch {
	case n.Kind == names.Labels:
		return metav1.ListOptions{LabelSelector: n.Selector.String()}
	case strings.ContainsAny(n.Name, "*/") || n.Kind.IsWorkload() && kind == names.Pod:
		return metav1.ListOptions{}
	}
	return byName(n.Name)
}

func byName(name string) metav1.ListOptions {
	return metav1.ListOptions{FieldSelector: fields.OneTermEqualSelector("metadata.name", name).String()}
}

// list returns the objects of one kind in a namespace or, if that is empty, in the cluster. It reads only metadata.
func (r Resolver) list(ctx context.Context, kind names.Kind, namespace string, o metav1.ListOptions) (all []names.Object, err error) {
	if r.Client == nil {
		return nil, errOffline
	}
	resource := cluster.NewResource(kind.Group(), strings.ToLower(string(kind))+"s")
	if kind.IsNamespaced() {
		resource = resource.In(namespace)
	}
	err = r.Client.EachMetadata(ctx, resource, o, func(m *metav1.PartialObjectMetadata) error {
		object := names.Object{Kind: kind, Namespace: m.Namespace, Name: m.Name}
		if kind == names.Pod {
			object.Labels = m.Labels
			if owner := metav1.GetControllerOf(m); owner != nil {
				object.Controller = owner.Kind + "/" + owner.Name
			}
		}
		all = append(all, object)
		return nil
	})
	return all, err
}

// notFound returns the error for a name that matches nothing. It searches for similar names among the objects that the
// user may list.
func (r Resolver) notFound(ctx context.Context, n names.Name) error {
	var known []names.Object
	add := func(kind names.Kind, namespace string, o metav1.ListOptions) {
		found, _ := r.list(ctx, kind, namespace, o) // suggestions are optional
		known = append(known, found...)
	}
	if n.Kind == names.Node {
		add(names.Node, "", metav1.ListOptions{})
		return names.NotFound(n, known)
	}
	namespace := n.SingleNamespace()
	noNamespace := n.Kind == names.Namespace || namespace != "" && apierrors.IsNotFound(r.getNamespace(ctx, namespace))
	if noNamespace {
		add(names.Namespace, "", metav1.ListOptions{})
	}
	for _, kind := range []names.Kind{names.Pod, names.Service, names.Deployment, names.StatefulSet, names.DaemonSet, names.CronJob} {
		// Pods are listed only within one namespace, because listing all pods of a large cluster takes too long for a
		// suggestion.
		if !noNamespace && (namespace != "" || slices.Contains(kindsOf(n.Kind), kind) && kind != names.Pod) {
			add(kind, namespace, metav1.ListOptions{})
		}
		if n.Kind != names.Labels {
			add(kind, "", byName(n.Name))
		}
	}
	if n.Kind == names.Labels {
		add(names.Pod, "", similarLabelsFilter(n))
	}
	if noNamespace && n.Kind != names.Namespace {
		return names.NamespaceNotFound(n, known)
	}
	return names.NotFound(n, known)
}

// similarLabelsFilter selects the pods from which to suggest a correction of the label selector n. If n has one
// namespace, it selects the matching pods of all namespaces. Otherwise it selects the pods that have n's first key.
func similarLabelsFilter(n names.Name) metav1.ListOptions {
	if requirements, _ := n.Selector.Requirements(); n.SingleNamespace() == "" && len(requirements) > 0 {
		return metav1.ListOptions{LabelSelector: requirements[0].Key()}
	}
	return serverSideFilter(n, names.Pod)
}
