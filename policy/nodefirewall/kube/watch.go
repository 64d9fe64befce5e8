// Package kube reads NodeFirewalls from the API server, and writes their conditions.
//
// Invariant: a denied list leaves the objects unknown, or as they were.
//
// Out of scope: validating the objects and computing conditions (policy/nodefirewall).
package kube

import (
	"context"
	"net"
	"net/http"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/kube/crdwatch"
	"github.com/kithnet/kith/policy/nodefirewall"
)

func resource() schema.GroupVersionResource {
	return schema.GroupVersionResource{Group: "kith.network", Version: "v1alpha1", Resource: apiwatch.NodeFirewalls}
}

// Watch caches the parsed objects.
type Watch struct {
	*crdwatch.Watch[nodefirewall.NodeFirewall]
}

// NewWatch returns a Watch that calls onChange when the result of List or Forbidden may have changed.
func NewWatch(client dynamic.Interface, onChange func()) *Watch {
	return &Watch{crdwatch.New(client, crdwatch.Kind[nodefirewall.NodeFirewall]{
		Resource: resource().GroupResource(), Versions: []string{resource().Version},
		Parse: nodefirewall.Parse, OnChange: func([]nodefirewall.NodeFirewall, []string) { onChange() },
	})}
}

// List returns the objects sorted by name, and whether they are known.
func (w *Watch) List() (all []nodefirewall.NodeFirewall, known bool) {
	all, known = w.Watch.List()
	nodefirewall.ResumeAbandoned(all)
	return all, known
}

// SetConditions writes an object's conditions and its confirmed restriction, if they differ. It keeps transition
// times, and conditions of other types.
func (w *Watch) SetConditions(ctx context.Context, o nodefirewall.NodeFirewall, want []metav1.Condition) error {
	return w.PatchStatus(ctx, o.Name, o.UID, want, o.StatusFields())
}

// CheckNewConnection returns nil if this pod can list NodeFirewalls over a new connection to the API server.
func CheckNewConnection(ctx context.Context, dial func(ctx context.Context, network, address string) (net.Conn, error)) error {
	config, err := rest.InClusterConfig()
	if err != nil {
		return err
	}
	tlsConfig, err := rest.TLSConfigFor(config)
	if err != nil {
		return err
	}
	config.TLSClientConfig = rest.TLSClientConfig{}
	config.Transport = &http.Transport{DialContext: dial, TLSClientConfig: tlsConfig, Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true}
	client, err := metadata.NewForConfig(config)
	if err == nil {
		_, err = client.Resource(resource()).List(ctx, metav1.ListOptions{Limit: 1})
	}
	return err
}
