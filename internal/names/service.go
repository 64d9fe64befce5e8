package names

import (
	"net/netip"

	"k8s.io/apimachinery/pkg/labels"
)

// ServiceSpec is what the name of a Service resolves to.
type ServiceSpec struct {
	Namespace, Name string
	Selector        map[string]string
	Ports           []ServicePort
	// IPs are the cluster IPs, external IPs and load balancer IPs.
	IPs []netip.Addr
	// Endpoints are the backends of a Service without a selector.
	Endpoints    []netip.AddrPort
	ExternalName string
	// Headless is true if the name resolves to the backends, so that no proxy translates the ports.
	Headless bool
}

// ServicePort is a port of a Service. Target is the number or name of the backends' port.
type ServicePort struct {
	Protocol string
	Number   uint16
	Target   string
}

// Object returns the Service as an Object.
func (s ServiceSpec) Object() Object {
	return Object{Kind: Service, Namespace: s.Namespace, Name: s.Name}
}

// Pods returns a Name that matches the pods that the Service selects. It returns false if the Service has no selector.
func (s ServiceSpec) Pods() (Name, bool) {
	return Name{Kind: Labels, Namespace: s.Namespace, Selector: labels.SelectorFromSet(s.Selector)}, len(s.Selector) > 0
}
