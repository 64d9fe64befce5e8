package flows

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/policy/flow"
)

// restoreServicePorts gives the port of --port to each record whose Service leads from that port to the record's
// destination port. A traffic history stores only the names of Services. The result lists the Services that could not
// be read, although they decide whether a record matches.
func (v View) restoreServicePorts(ctx context.Context, k *cluster.Client, records []flow.Record) (unread []string) {
	portsByService := map[string][]corev1.ServicePort{}
	portsOf := func(service string) []corev1.ServicePort {
		if ports, known := portsByService[service]; known {
			return ports
		}
		namespace, name, _ := strings.Cut(service, "/")
		object, err := k.API.CoreV1().Services(namespace).Get(ctx, name, metav1.GetOptions{})
		if err != nil {
			unread = append(unread, service)
			object = &corev1.Service{}
		}
		portsByService[service] = object.Spec.Ports
		return object.Spec.Ports
	}
	for i, r := range records {
		viaPort := r
		viaPort.Service = netip.AddrPortFrom(r.Service.Addr(), v.Query.Port)
		if v.Query.Port == 0 || v.filter.matches(viaPort) == v.filter.matches(r) {
			continue
		}
		for service := range strings.FieldsSeq(r.Summary.Services) {
			if slices.ContainsFunc(portsOf(service), func(p corev1.ServicePort) bool { return forwards(p, viaPort) }) {
				records[i] = viaPort
			}
		}
	}
	slices.Sort(unread)
	return unread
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
