// Package apiendpoints reads the endpoints of the Service default/kubernetes.
//
// Input: the EndpointSlice of that name, which the API servers maintain. If it does not exist, the Endpoints object of
// that name, which is all that k0s writes behind a load balancer. Output: one EndpointSlice.
//
// Invariants:
//   - Other slices of the Service are ignored, even mirrored ones, because anyone who may create a slice can forge
//     their labels and owner.
//   - Addresses that refer to a pod are ignored in the Endpoints object. The built-in role edit may add a selector to
//     the Service, and the endpoints controller then fills that object with the selected pods.
//
// Out of scope: watching the objects (policy/kube).
package apiendpoints

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

// Name is the name of both objects in namespace default. The chart's Role grants access to them by name.
const Name = "kubernetes"

// Endpoints is the predecessor of EndpointSlice.
//
//lint:ignore SA1019 k0s writes only this kind.
type Endpoints = corev1.Endpoints

// ErrNoSlice is part of an error of Get if the slice does not exist, and the Endpoints object could not be read.
var ErrNoSlice = errors.New("no EndpointSlice default/" + Name)

// Get returns the EndpointSlice, or else the converted Endpoints object. With an error, it returns an empty slice.
func Get(ctx context.Context, client kubernetes.Interface) (*discoveryv1.EndpointSlice, error) {
	slice, err := client.DiscoveryV1().EndpointSlices(metav1.NamespaceDefault).Get(ctx, Name, metav1.GetOptions{})
	if err == nil {
		return slice, nil
	}
	if !apierrors.IsNotFound(err) {
		return &discoveryv1.EndpointSlice{}, fmt.Errorf("get EndpointSlice default/%s: %w", Name, err)
	}
	endpoints, err := client.CoreV1().Endpoints(metav1.NamespaceDefault).Get(ctx, Name, metav1.GetOptions{})
	if err != nil {
		return &discoveryv1.EndpointSlice{}, fmt.Errorf("%w: get Endpoints default/%s: %w", ErrNoSlice, Name, err)
	}
	return AsSlice(endpoints), nil
}

// WarningFilter passes the API server's warnings to Next, except the one that Endpoints is deprecated. Kith reads that
// kind on purpose, so the user cannot act on the warning.
type WarningFilter struct{ Next rest.WarningHandler }

// HandleWarningHeader implements rest.WarningHandler.
func (f WarningFilter) HandleWarningHeader(code int, agent, text string) {
	if !strings.HasPrefix(text, "v1 Endpoints is deprecated") {
		f.Next.HandleWarningHeader(code, agent, text)
	}
}

// AsSlice converts the Endpoints object. It merges the subsets, of which k0s and the API servers write only one.
func AsSlice(endpoints *Endpoints) *discoveryv1.EndpointSlice {
	slice := &discoveryv1.EndpointSlice{ObjectMeta: metav1.ObjectMeta{Namespace: metav1.NamespaceDefault, Name: Name}}
	for _, subset := range endpoints.Subsets {
		before := len(slice.Endpoints)
		for _, address := range slices.Concat(subset.Addresses, subset.NotReadyAddresses) {
			if address.TargetRef == nil {
				slice.Endpoints = append(slice.Endpoints, discoveryv1.Endpoint{Addresses: []string{address.IP}})
			}
		}
		if len(slice.Endpoints) == before {
			continue
		}
		for _, port := range subset.Ports {
			if port.Protocol == "" || port.Protocol == corev1.ProtocolTCP {
				slice.Ports = append(slice.Ports, discoveryv1.EndpointPort{Port: &port.Port})
			}
		}
	}
	return slice
}
