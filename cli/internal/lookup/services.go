package lookup

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/names"
)

// Services returns the Services that n matches. Its errors are those of Check.
func (r Resolver) Services(ctx context.Context, n names.Name) (all []names.ServiceSpec, err error) {
	if r.Client == nil {
		return nil, errOffline
	}
	namespace := n.SingleNamespace()
	err = cluster.EachItem(ctx, r.Client.API.CoreV1().Services(namespace).List, serverSideFilter(n, names.Service), func(o *corev1.Service) error {
		if s := serviceSpec(o); n.Matches(s.Object()) {
			all = append(all, s)
		}
		return nil
	})
	if err != nil {
		return nil, cluster.RequestError("list", cluster.Services.In(namespace), err)
	}
	if len(all) == 0 {
		return nil, r.notFound(ctx, n)
	}
	for i, s := range all {
		if len(s.Selector) == 0 && s.ExternalName == "" {
			if all[i].Endpoints, err = r.endpoints(ctx, s); err != nil {
				return all, err
			}
		}
	}
	return all, nil
}

// ServicesByIP returns the Services of all namespaces by their IPs, without their endpoints.
func (r Resolver) ServicesByIP(ctx context.Context) (map[netip.Addr]names.ServiceSpec, error) {
	all := map[netip.Addr]names.ServiceSpec{}
	err := cluster.EachItem(ctx, r.Client.API.CoreV1().Services("").List, metav1.ListOptions{}, func(o *corev1.Service) error {
		s := serviceSpec(o)
		for _, ip := range s.IPs {
			all[ip] = s
		}
		return nil
	})
	return all, cluster.RequestError("list", cluster.Services, err)
}

func serviceSpec(o *corev1.Service) names.ServiceSpec {
	s := names.ServiceSpec{Namespace: o.Namespace, Name: o.Name, Selector: o.Spec.Selector, ExternalName: o.Spec.ExternalName}
	s.Headless = o.Spec.ClusterIP == corev1.ClusterIPNone
	ips := slices.Concat([]string{o.Spec.ClusterIP}, o.Spec.ClusterIPs, o.Spec.ExternalIPs)
	for _, ingress := range o.Status.LoadBalancer.Ingress {
		ips = append(ips, ingress.IP)
	}
	for _, text := range ips {
		if a, err := netip.ParseAddr(text); err == nil && !slices.Contains(s.IPs, a) {
			s.IPs = append(s.IPs, a)
		}
	}
	for _, p := range o.Spec.Ports {
		target := cmp.Or(p.TargetPort.StrVal, strconv.Itoa(int(cmp.Or(p.TargetPort.IntVal, p.Port))))
		s.Ports = append(s.Ports, names.ServicePort{Protocol: cmp.Or(string(p.Protocol), "TCP"), Number: uint16(p.Port), Target: target})
	}
	return s
}

// endpoints returns the backends in a Service's EndpointSlices.
func (r Resolver) endpoints(ctx context.Context, s names.ServiceSpec) (all []netip.AddrPort, err error) {
	owned := metav1.ListOptions{LabelSelector: discoveryv1.LabelServiceName + "=" + s.Name}
	err = cluster.EachItem(ctx, r.Client.API.DiscoveryV1().EndpointSlices(s.Namespace).List, owned, func(slice *discoveryv1.EndpointSlice) error {
		for _, e := range slice.Endpoints {
			for _, text := range e.Addresses {
				for _, p := range slice.Ports {
					if a, err := netip.ParseAddr(text); err == nil && p.Port != nil {
						all = append(all, netip.AddrPortFrom(a, uint16(*p.Port)))
					}
				}
			}
		}
		return nil
	})
	return all, cluster.RequestError("list", cluster.EndpointSlices.In(s.Namespace), err)
}
