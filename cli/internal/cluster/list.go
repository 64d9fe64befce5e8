package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/pager"

	"github.com/kithnet/kith/cli/internal/kinds"
)

// Resource is a collection of API objects. An empty namespace selects all namespaces.
type Resource struct {
	schema.GroupVersionResource
	Namespace string
}

// The resources that several commands read.
var (
	Namespaces      = NewResource("", "namespaces")
	Nodes           = NewResource("", "nodes")
	Pods            = NewResource("", "pods")
	Services        = NewResource("", "services")
	DaemonSets      = NewResource("apps", "daemonsets")
	EndpointSlices  = NewResource("discovery.k8s.io", "endpointslices")
	NetworkPolicies = NewResource("networking.k8s.io", "networkpolicies")
	ServiceCIDRs    = NewResource("networking.k8s.io", "servicecidrs")
)

// NewResource returns version v1 of a resource.
func NewResource(group, name string) Resource {
	return Resource{GroupVersionResource: schema.GroupVersionResource{Group: group, Version: "v1", Resource: name}}
}

// EgressGateways returns the EgressGateway resource.
func EgressGateways() Resource { return KithResource(kinds.EgressGateway) }

// KithResource returns the resource of the named kind, which must be in kinds.All.
func KithResource(kind string) Resource {
	k, _ := kinds.Find(kind)
	r := NewResource(kinds.Group, k.Resource())
	r.Version = kinds.Version
	return r
}

// ClusterNetworkPolicies returns the ClusterNetworkPolicy resource in the given API version.
func ClusterNetworkPolicies(version string) Resource {
	r := NewResource("policy.networking.k8s.io", "clusternetworkpolicies")
	r.Version = version
	return r
}

// In restricts a resource to a namespace.
func (r Resource) In(namespace string) Resource {
	r.Namespace = namespace
	return r
}

// String returns the resource's name in the syntax of `kubectl auth can-i`, followed by its namespace, if any.
func (r Resource) String() string {
	if r.Namespace == "" {
		return r.GroupResource().String()
	}
	return r.GroupResource().String() + " in namespace " + r.Namespace
}

// Dynamic returns the dynamic client for a resource. Its requests time out after c.Timeout.
func (c *Client) Dynamic(r Resource) dynamic.ResourceInterface {
	return c.dynamic.Resource(r.GroupVersionResource).Namespace(r.Namespace)
}

// ServedClusterPolicies returns the preferred version of ClusterNetworkPolicy, if its CRD is installed.
func (c *Client) ServedClusterPolicies(ctx context.Context) (r Resource, served bool, err error) {
	r = ClusterNetworkPolicies("")
	// Use raw requests, because the discovery client's methods cannot be canceled, and fail if an unrelated aggregated
	// API is unavailable.
	var group metav1.APIGroup
	err = c.API.Discovery().RESTClient().Get().AbsPath("/apis", r.Group).Do(ctx).Into(&group)
	if err != nil && !apierrors.IsNotFound(err) {
		return r, false, fmt.Errorf("discover API group %s: %w", r.Group, err)
	}
	// Versions are listed in order of preference. Each must be checked, because it may lack ClusterNetworkPolicy.
	for _, v := range group.Versions {
		r.Version = v.Version
		var list metav1.APIResourceList
		if err := c.API.Discovery().RESTClient().Get().AbsPath("/apis", v.GroupVersion).Do(ctx).Into(&list); err != nil {
			return r, false, fmt.Errorf("discover API %s: %w", v.GroupVersion, err)
		}
		if slices.ContainsFunc(list.APIResources, func(a metav1.APIResource) bool { return a.Name == r.Resource }) {
			return r, true, nil
		}
	}
	return r, false, nil
}

// EachItem lists in pages and calls visit for each object that matches the selectors. It keeps at most two pages in
// memory.
func EachItem[L, T runtime.Object](ctx context.Context, list func(context.Context, metav1.ListOptions) (L, error), selectors metav1.ListOptions, visit func(T) error) error {
	pages := pager.New(func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) { return list(ctx, o) })
	pages.PageBufferSize = 0
	return pages.EachListItem(ctx, selectors, func(o runtime.Object) error { return visit(o.(T)) })
}

// eachItem is like EachItem, but takes only a label selector.
func eachItem[L, T runtime.Object](ctx context.Context, list func(context.Context, metav1.ListOptions) (L, error), selector string, visit func(T) error) error {
	return EachItem(ctx, list, metav1.ListOptions{LabelSelector: selector}, visit)
}

// EachMetadata calls visit with the metadata of each object that matches the selectors.
func (c *Client) EachMetadata(ctx context.Context, r Resource, selectors metav1.ListOptions, visit func(*metav1.PartialObjectMetadata) error) error {
	return RequestError("list", r, EachItem(ctx, c.metadata.Resource(r.GroupVersionResource).Namespace(r.Namespace).List, selectors, visit))
}

// Each calls visit for each object of a resource.
func (c *Client) Each(ctx context.Context, r Resource, visit func(*unstructured.Unstructured) error) error {
	return RequestError("list", r, eachItem(ctx, c.Dynamic(r).List, "", visit))
}

// Names lists the names of a resource's objects.
func (c *Client) Names(ctx context.Context, r Resource) (names []string, err error) {
	err = c.Each(ctx, r, func(u *unstructured.Unstructured) error {
		names = append(names, u.GetName())
		return nil
	})
	return names, err
}

// List returns the objects of the given resources as a single JSON List.
func (c *Client) List(ctx context.Context, resources ...Resource) ([]byte, error) {
	var list jsonList
	for _, r := range resources {
		if err := c.Each(ctx, r, list.add); err != nil {
			return nil, err
		}
	}
	return list.bytes(), nil
}

// ListTrimmed is like List, but reduces pods and Nodes with TrimPod and TrimNode. It reads both through
// typed clients, whose protocol buffers are much cheaper to decode than JSON.
func (c *Client) ListTrimmed(ctx context.Context, resources ...Resource) ([]byte, error) {
	var list jsonList
	for _, r := range resources {
		var err error
		switch r.In("") {
		case Pods:
			err = RequestError("list", r, eachItem(ctx, c.API.CoreV1().Pods(r.Namespace).List, "", func(p *corev1.Pod) error { return list.encode(TrimPod(p)) }))
		case Nodes:
			err = RequestError("list", r, eachItem(ctx, c.API.CoreV1().Nodes().List, "", func(n *corev1.Node) error { return list.encode(TrimNode(n)) }))
		default:
			err = c.Each(ctx, r, list.add)
		}
		if err != nil {
			return nil, err
		}
	}
	return list.bytes(), nil
}

// jsonList collects objects as encoded JSON, which takes far less memory than their unstructured form.
type jsonList [][]byte

func (l *jsonList) add(u *unstructured.Unstructured) error {
	u.SetManagedFields(nil)
	return l.encode(u.Object)
}

func (l *jsonList) encode(object any) error {
	text, err := json.Marshal(object)
	*l = append(*l, text)
	return err
}

func (l jsonList) bytes() []byte {
	return slices.Concat([]byte(`{"apiVersion":"v1","kind":"List","items":[`), bytes.Join(l, []byte(",")), []byte("]}"))
}

// RequestError wraps the error of a failed read request. If the request was forbidden, the result names the missing
// RBAC permission. It returns nil if err is nil.
func RequestError(verb string, r Resource, err error) error {
	switch {
	case err == nil:
		return nil
	case apierrors.IsForbidden(err):
		return &permissionError{verb, r, err}
	}
	return fmt.Errorf("%s %s: %w", verb, r, err)
}

type permissionError struct {
	verb     string
	resource Resource
	cause    error
}

func (e *permissionError) Error() string {
	text := fmt.Sprintf("missing RBAC permission: %s %s", e.verb, e.resource)
	if e.resource.Namespace == "" {
		text += " at the cluster scope"
	}
	return text
}

func (e *permissionError) Unwrap() error { return e.cause }
