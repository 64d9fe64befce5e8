package why

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/labels"
)

// servicePaths returns every path from an endpoint through a Service to one of its backends. If there is no path, it
// returns the hop that explains why.
//
// With internalTrafficPolicy: Local, a ClusterIP leads only to endpoints on the client's node. With
// externalTrafficPolicy: Local, other addresses lead only to endpoints on the receiving node, unless the client is on
// that node.
func (snap Snapshot) servicePaths(a serviceAccess, from endpoint) (all []connectionPath, end Hop) {
	if from.node == "" && a.frontendType == viaClusterIP {
		return snap.pathsFromOutside(a, from)
	}
	family := familyOf(from.address)
	if a.address.IsValid() && familyOf(a.address) != family {
		return nil, a.blockedHop("has no endpoint of the source's IP family at %s: the source has no %s address", a.address, familyOf(a.address))
	}
	entryNode := from.node // the node that DNATs to a backend
	if a.frontendType == viaNodePort || from.node == "" {
		entryNode = a.node
	}
	// kube-proxy exempts a node and its own pods from externalTrafficPolicy.
	localOnly := a.frontendType == viaClusterIP && a.InternalTrafficLocal || a.ExternalTrafficLocal && from.node != entryNode
	inFamily := func(b Backend) bool { return familyOf(b.Address) == family }
	isReachable := func(b Backend) bool { return inFamily(b) && (!localOnly || b.Node == entryNode) }
	if own := a.families(); len(a.ClusterIPs) > 0 && !slices.Contains(own, family) {
		if a.frontendType == viaExternalIP && a.node == "" && a.IsLoadBalancer {
			return nil, a.unclearHop("has only %s, and Kith cannot tell whether its load balancer translates %s", own[0], family)
		}
		return nil, a.blockedHop("has no endpoint of the source's IP family: its ipFamilies are only %s", own[0])
	}
	for _, b := range a.usableBackends(isReachable) {
		if c := snap.backendPath(a, from, b, entryNode); !slices.ContainsFunc(all, func(known connectionPath) bool { return known.ingressFlow == c.ingressFlow }) {
			all = append(all, c) // a pod with several ports appears as several backends
		}
	}
	switch {
	case len(all) > 0:
		return all, Hop{}
	case a.ProxyName != "" && !a.Headless:
		return nil, a.unclearHop("%s", a.otherProxyReason())
	case len(a.usableBackends(inFamily)) > 0:
		return nil, a.noLocalEndpoint(entryNode)
	case a.hasUsableBackend():
		return nil, a.blockedHop("has no %s endpoint: its ready endpoints are all of the other IP family", family)
	}
	return nil, a.blockedHop("%s", snap.noEndpointsReason(a))
}

// usableBackends returns the backends that get new connections, out of those that match. kube-proxy falls back to
// terminating backends if none is ready (CategorizeEndpoints in Kubernetes' pkg/proxy/topology.go). DNS does not.
func (a serviceAccess) usableBackends(match func(Backend) bool) []Backend {
	isOther := func(b Backend) bool { return !match(b) || !a.usesPodPort && b.PortName != a.port.Name }
	ready := slices.DeleteFunc(slices.Clone(a.Backends), func(b Backend) bool { return !b.Ready || isOther(b) })
	if len(ready) > 0 || a.frontendType == viaHeadless {
		return ready
	}
	return slices.DeleteFunc(slices.Clone(a.Terminating), isOther)
}

func (a serviceAccess) hasUsableBackend() bool {
	return len(a.usableBackends(func(Backend) bool { return true })) > 0
}

// pathsFromOutside returns the paths from an external host to a Service's ClusterIP or name. For such a host, the name
// means the Service's external IPs and load balancer IPs.
func (snap Snapshot) pathsFromOutside(a serviceAccess, from endpoint) (all []connectionPath, end Hop) {
	family := familyOf(from.address)
	externalIPs := slices.DeleteFunc(slices.Clone(a.ExternalIPs), func(ip netip.Addr) bool { return familyOf(ip) != family })
	switch {
	case from.isAPIServer && !a.hasUsableBackend():
		return nil, a.blockedHop("%s", snap.noEndpointsReason(a))
	case from.isAPIServer:
		return nil, a.unclearHop("has a ClusterIP, and the API server is on no known node: trace from its proxy, or to a pod if it dials endpoints")
	case a.address.IsValid(), len(a.ExternalIPs) == 0 && a.port.NodePort == 0 && !a.IsLoadBalancer:
		return nil, a.blockedHop("has a ClusterIP, which is reachable only from inside the cluster, unless a host routes it to a node")
	case a.ProxyName == "" && !a.hasUsableBackend():
		return nil, a.blockedHop("%s", snap.noEndpointsReason(a))
	case len(a.ExternalIPs) > 0 && len(externalIPs) == 0:
		return nil, a.blockedHop("has no external %s address, only %s", family, a.ExternalIPs[0])
	case len(externalIPs) == 0 && a.IsLoadBalancer:
		end = a.unclearHop("has no load balancer IP in its status: the load balancer is pending, or has only a DNS name")
		a.noteNodePort(&end)
		return nil, end
	case len(externalIPs) == 0:
		return nil, a.unclearHop("is reachable from outside only through its NodePort: trace node/NAME:%d", a.port.NodePort)
	}
	a.frontendType = viaExternalIP
	for _, ip := range externalIPs {
		a.address, a.node = ip, snap.nodeWithInterface(ip)
		paths, hop := snap.servicePaths(a, from)
		if all = append(all, paths...); len(paths) == 0 {
			end = hop
		}
	}
	if len(all) > 0 && end.Kind != "" {
		end.Verdict = Unclear
		end.cause = end.Summary + "; " + end.addNote("the result depends on the IP that the client uses: trace one, such as %s", all[0].dialedAddr)
		return nil, end
	}
	return all, end
}

func (a serviceAccess) noteNodePort(hop *Hop) {
	if a.port.NodePort != 0 {
		hop.addNote("to check the pods' policies, trace a NodePort, such as node/NAME:%d; if the load balancer is a proxy, trace from its IP", a.port.NodePort)
	}
}

// blockedHop returns a hop at which the Service stops the connection. The text continues a sentence about the Service.
func (s *Service) blockedHop(format string, args ...any) Hop {
	return blockedHop(HopService, fmt.Sprintf("Service %s %s", s, fmt.Sprintf(format, args...)))
}

// unclearHop is like stops, for a connection whose outcome is unknown.
func (s *Service) unclearHop(format string, args ...any) Hop {
	hop := s.blockedHop(format, args...)
	hop.Verdict, hop.cause = Unclear, hop.Summary
	return hop
}

func (s *Service) otherProxyReason() string {
	return fmt.Sprintf("has the label service.kubernetes.io/service-proxy-name, so kube-proxy ignores it, and Kith cannot check the proxy %q", s.ProxyName)
}

func (a serviceAccess) noLocalEndpoint(node string) Hop {
	field := "externalTrafficPolicy"
	if a.frontendType == viaClusterIP {
		field = "internalTrafficPolicy"
	}
	hop := a.blockedHop("has the traffic policy Local, and none of its pods is on %s", node)
	if slices.ContainsFunc(a.Backends, func(b Backend) bool { return b.Node == node }) {
		hop = a.blockedHop("has the traffic policy Local, and no ready endpoint on %s", node)
	}
	hop.addNote("with %s: Cluster, the node would use the endpoints on other nodes", field)
	return hop
}

// noEndpointsReason explains why a Service port has no ready endpoints.
func (snap Snapshot) noEndpointsReason(a serviceAccess) string {
	if a.Headless && len(a.Terminating) > 0 {
		return "has no ready endpoint: DNS omits the terminating pods of a headless Service"
	}
	if len(a.Selector) == 0 {
		hasPort := slices.ContainsFunc(a.Backends, func(b Backend) bool { return b.PortName == a.port.Name })
		if len(a.Backends) > 0 && !hasPort && !a.usesPodPort {
			return fmt.Sprintf("has no endpoint for port %d: its name is %q in the Service, but %q in the EndpointSlice", a.port.Number, a.port.Name, a.Backends[0].PortName)
		}
		return "has no ready endpoint and no selector: its EndpointSlices must be managed separately"
	}
	selected := snap.selectedPods(a.Service)
	if len(selected) == 0 {
		return fmt.Sprintf("has no endpoint: no pod in namespace %s has the labels %s", a.Namespace, labels.Set(a.Selector))
	}
	for _, p := range selected {
		_, _, found := findContainerPort(p, a.port.TargetPort, a.port.Protocol)
		switch {
		case p.UnreachableReason != "":
			return fmt.Sprintf("has no ready endpoint: %s %s", p, p.UnreachableReason)
		case !p.Ready:
			return fmt.Sprintf("has no ready endpoint: %s %s", p, cmp.Or(p.NotReadyReason, "is running but not ready"))
		case !found:
			return fmt.Sprintf("has no endpoint: its targetPort is %s, and %s declares %s", a.port.TargetPort, p, formatPodPorts(p))
		}
	}
	return "has no endpoint yet"
}
