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
func (snap Snapshot) servicePaths(access serviceAccess, from endpoint) (all []connectionPath, end Hop) {
	if from.node == "" && access.frontendType == viaClusterIP {
		return snap.pathsFromOutside(access, from)
	}
	family := familyOf(from.address)
	if access.address.IsValid() && familyOf(access.address) != family {
		return nil, access.blockedHop("has no endpoint of the source's IP family at %s: the source has no %s address", access.address, familyOf(access.address))
	}
	entryNode := from.node // the node that DNATs to a backend
	if access.frontendType == viaNodePort || from.node == "" {
		entryNode = access.node
	}
	// kube-proxy exempts a node and its own pods from externalTrafficPolicy.
	localOnly := access.frontendType == viaClusterIP && access.InternalTrafficLocal || access.ExternalTrafficLocal && from.node != entryNode
	inFamily := func(b Backend) bool { return familyOf(b.Address) == family }
	isReachable := func(b Backend) bool { return inFamily(b) && (!localOnly || b.Node == entryNode) }
	if own := access.families(); len(access.ClusterIPs) > 0 && !slices.Contains(own, family) {
		if access.frontendType == viaExternalIP && access.node == "" && access.IsLoadBalancer {
			return nil, access.unclearHop("has only %s, and Kith cannot tell whether its load balancer translates %s", own[0], family)
		}
		return nil, access.blockedHop("has no endpoint of the source's IP family: its ipFamilies are only %s", own[0])
	}
	for _, b := range access.usableBackends(isReachable) {
		if c := snap.backendPath(access, from, b, entryNode); !slices.ContainsFunc(all, func(known connectionPath) bool { return known.ingressFlow == c.ingressFlow }) {
			all = append(all, c) // a pod with several ports appears as several backends
		}
	}
	switch {
	case len(all) > 0:
		return all, Hop{}
	case access.ProxyName != "" && !access.Headless:
		return nil, access.unclearHop("%s", access.otherProxyReason())
	case len(access.usableBackends(inFamily)) > 0:
		return nil, access.noLocalEndpoint(entryNode)
	case access.hasUsableBackend():
		return nil, access.blockedHop("has no %s endpoint: its ready endpoints are all of the other IP family", family)
	}
	return nil, access.blockedHop("%s", snap.noEndpointsReason(access))
}

// usableBackends returns the backends that get new connections, out of those that match. kube-proxy falls back to
// terminating backends if none is ready (CategorizeEndpoints in Kubernetes' pkg/proxy/topology.go). DNS does not.
func (access serviceAccess) usableBackends(match func(Backend) bool) []Backend {
	isOther := func(b Backend) bool { return !match(b) || !access.usesPodPort && b.PortName != access.port.Name }
	ready := slices.DeleteFunc(slices.Clone(access.Backends), func(b Backend) bool { return !b.Ready || isOther(b) })
	if len(ready) > 0 || access.frontendType == viaHeadless {
		return ready
	}
	return slices.DeleteFunc(slices.Clone(access.TerminatingBackends), isOther)
}

func (access serviceAccess) hasUsableBackend() bool {
	return len(access.usableBackends(func(Backend) bool { return true })) > 0
}

// pathsFromOutside returns the paths from an external host to a Service's ClusterIP or name. For such a host, the name
// means the Service's external IPs and load balancer IPs.
func (snap Snapshot) pathsFromOutside(access serviceAccess, from endpoint) (all []connectionPath, end Hop) {
	family := familyOf(from.address)
	externalIPs := slices.DeleteFunc(slices.Clone(access.ExternalIPs), func(ip netip.Addr) bool { return familyOf(ip) != family })
	switch {
	case from.isAPIServer && !access.hasUsableBackend():
		return nil, access.blockedHop("%s", snap.noEndpointsReason(access))
	case from.isAPIServer:
		return nil, access.unclearHop("has a ClusterIP, and the API server is on no known node: trace from its proxy, or to a pod if it dials endpoints")
	case access.address.IsValid(), len(access.ExternalIPs) == 0 && access.port.NodePort == 0 && !access.IsLoadBalancer:
		return nil, access.blockedHop("has a ClusterIP, which is reachable only from inside the cluster, unless a host routes it to a node")
	case access.ProxyName == "" && !access.hasUsableBackend():
		return nil, access.blockedHop("%s", snap.noEndpointsReason(access))
	case len(access.ExternalIPs) > 0 && len(externalIPs) == 0:
		return nil, access.blockedHop("has no external %s address, only %s", family, access.ExternalIPs[0])
	case len(externalIPs) == 0 && access.IsLoadBalancer:
		end = access.unclearHop("has no load balancer IP in its status: the load balancer is pending, or has only a DNS name")
		access.noteNodePort(&end)
		return nil, end
	case len(externalIPs) == 0:
		return nil, access.unclearHop("is reachable from outside only through its NodePort: trace node/NAME:%d", access.port.NodePort)
	}
	access.frontendType = viaExternalIP
	for _, ip := range externalIPs {
		access.address, access.node = ip, snap.nodeWithInterface(ip)
		paths, hop := snap.servicePaths(access, from)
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

func (access serviceAccess) noteNodePort(hop *Hop) {
	if access.port.NodePort != 0 {
		hop.addNote("to check the pods' policies, trace a NodePort, such as node/NAME:%d; if the load balancer is a proxy, trace from its IP", access.port.NodePort)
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

func (access serviceAccess) noLocalEndpoint(node string) Hop {
	field := "externalTrafficPolicy"
	if access.frontendType == viaClusterIP {
		field = "internalTrafficPolicy"
	}
	hop := access.blockedHop("has the traffic policy Local, and none of its pods is on %s", node)
	if slices.ContainsFunc(access.Backends, func(b Backend) bool { return b.Node == node }) {
		hop = access.blockedHop("has the traffic policy Local, and no ready endpoint on %s", node)
	}
	hop.addNote("with %s: Cluster, the node would use the endpoints on other nodes", field)
	return hop
}

// noEndpointsReason explains why a Service port has no ready endpoints.
func (snap Snapshot) noEndpointsReason(access serviceAccess) string {
	if access.Headless && len(access.TerminatingBackends) > 0 {
		return "has no ready endpoint: DNS omits the terminating pods of a headless Service"
	}
	if len(access.Selector) == 0 {
		hasPort := slices.ContainsFunc(access.Backends, func(b Backend) bool { return b.PortName == access.port.Name })
		if len(access.Backends) > 0 && !hasPort && !access.usesPodPort {
			return fmt.Sprintf("has no endpoint for port %d: its name is %q in the Service, but %q in the EndpointSlice", access.port.Number, access.port.Name, access.Backends[0].PortName)
		}
		return "has no ready endpoint and no selector: its EndpointSlices must be managed separately"
	}
	selected := snap.selectedPods(access.Service)
	if len(selected) == 0 {
		return fmt.Sprintf("has no endpoint: no pod in namespace %s has the labels %s", access.Namespace, labels.Set(access.Selector))
	}
	for _, p := range selected {
		_, _, found := findContainerPort(p, access.port.TargetPort, access.port.Protocol)
		switch {
		case p.UnreachableReason != "":
			return fmt.Sprintf("has no ready endpoint: %s %s", p, p.UnreachableReason)
		case !p.Ready:
			return fmt.Sprintf("has no ready endpoint: %s %s", p, cmp.Or(p.NotReadyReason, "is running but not ready"))
		case !found:
			return fmt.Sprintf("has no endpoint: its targetPort is %s, and %s declares %s", access.port.TargetPort, p, formatPodPorts(p))
		}
	}
	return "has no endpoint yet"
}
