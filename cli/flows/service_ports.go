package flows

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/policy/flow"
)

// restoreServicePorts gives the port of --port to each record whose Service leads from that port to the record's
// destination port. A traffic history stores only the names of Services. The result lists the Services that could not
// be read, although they decide whether a record matches.
func (v View) restoreServicePorts(ctx context.Context, client *cluster.Client, records []flow.Record) (unread []string) {
	services := map[string]*corev1.Service{} // nil for a Service that cannot be read
	read := func(service string) *corev1.Service {
		if object, known := services[service]; known {
			return object
		}
		namespace, name, _ := strings.Cut(service, "/")
		object, err := client.API.CoreV1().Services(namespace).Get(ctx, name, metav1.GetOptions{})
		if err != nil {
			object = nil
		}
		services[service] = object
		return object
	}
	for i := range records {
		var unknown []string
		records[i], unknown = v.withServicePort(records[i], read)
		unread = append(unread, unknown...)
	}
	slices.Sort(unread)
	return slices.Compact(unread)
}

// servicePortMatcher returns a matcher for the history's records that match only through the port of their Service. It
// lists the Services at once, so that matching sends no requests.
func (v View) servicePortMatcher(ctx context.Context, r lookup.Resolver) flow.Matcher {
	services := map[string]*corev1.Service{}
	add := func(s *corev1.Service) error { services[s.Namespace+"/"+s.Name] = s; return nil }
	if v.Query.Port != 0 && r.Client != nil && cluster.EachItem(ctx, r.Client.API.CoreV1().Services("").List, metav1.ListOptions{}, add) != nil {
		_ = cluster.EachItem(ctx, r.Client.API.CoreV1().Services(r.Namespace).List, metav1.ListOptions{}, add) // the pods' ports still match
	}
	return func(stored *flow.Record) bool {
		if stored.Summary == nil || v.Query.Port == 0 {
			return false
		}
		restored, _ := v.withServicePort(*stored, func(name string) *corev1.Service { return services[name] })
		return v.filter.matches(restored)
	}
}

// withServicePort is restoreServicePorts for one record. read returns nil for a Service that cannot be read.
func (v View) withServicePort(r flow.Record, read func(service string) *corev1.Service) (restored flow.Record, unread []string) {
	restored, viaPort := r, r
	viaPort.Service = netip.AddrPortFrom(r.Service.Addr(), v.Query.Port)
	if v.Query.Port == 0 || v.filter.matches(viaPort) == v.filter.matches(r) {
		return r, nil
	}
	for service := range strings.FieldsSeq(r.Summary.Services) {
		usesPort := false
		if object := read(service); object != nil {
			usesPort = slices.ContainsFunc(object.Spec.Ports, func(p corev1.ServicePort) bool { return forwards(p, viaPort) })
		} else if port, known := standardPort(service, r.Destination.Port); known {
			usesPort = port == v.Query.Port
		} else {
			unread = append(unread, service)
		}
		if usesPort {
			restored = viaPort
		}
	}
	return restored, unread
}

// standardPort returns the Service port that leads to targetPort, for the Services of the API server and of cluster
// DNS. Most namespaces use these Services, but a namespace's users may not read them.
func standardPort(service string, targetPort uint16) (port uint16, known bool) {
	const kubeDNS = "kube-system/kube-dns"
	const dnsPort, httpsPort, metricsPort = 53, 443, 9153
	switch {
	case service == "default/kubernetes":
		return httpsPort, true
	case service == kubeDNS && targetPort == metricsPort:
		return metricsPort, true
	case service == kubeDNS:
		return dnsPort, true
	case strings.HasPrefix(service, "kube-system/") && targetPort == dnsPort: // some distributions rename the Service
		return dnsPort, true
	}
	return 0, false
}

// forwards reports whether p leads from the Service port of r to its destination port.
func forwards(p corev1.ServicePort, r flow.Record) bool {
	dialed := int32(r.Service.Port())
	switch {
	case p.Port != dialed && p.NodePort != dialed, string(cmp.Or(p.Protocol, corev1.ProtocolTCP)) != r.Protocol:
		return false
	case p.TargetPort.StrVal != "":
		return slices.Contains(r.Destination.Summary.PortNames, p.TargetPort.StrVal)
	}
	return cmp.Or(p.TargetPort.IntVal, p.Port) == int32(r.Destination.Port)
}
