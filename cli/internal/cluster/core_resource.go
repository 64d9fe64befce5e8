package cluster

import (
	"context"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/internal/kube/paging"
)

// CoreResource reads pods or Nodes as protocol buffers, which are much cheaper to encode and decode than JSON.
type CoreResource struct {
	client   rest.Interface
	resource Resource
}

// Core returns the client for r, which must be Nodes or pods.
func (c *Client) Core(r Resource) CoreResource { return CoreResource{c.API.CoreV1().RESTClient(), r} }

func (c CoreResource) request(o metav1.ListOptions) *rest.Request {
	r := c.resource
	return c.client.Get().UseProtobufAsDefault().NamespaceIfScoped(r.Namespace, r.Namespace != "").Resource(r.Resource).VersionedParams(&o, scheme.ParameterCodec)
}

// List returns one page.
func (c CoreResource) List(ctx context.Context, o metav1.ListOptions) (paging.List, error) {
	var page paging.List = &corev1.PodList{}
	if c.resource == Nodes {
		page = &corev1.NodeList{}
	}
	err := c.request(o).Do(ctx).Into(page)
	return page, err
}

// Watch starts a watch. Its channel is closed when ctx is done, or after the client's timeout.
func (c CoreResource) Watch(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
	o.Watch = true
	return c.request(o).Watch(ctx)
}
