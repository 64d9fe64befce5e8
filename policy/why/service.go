package why

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// frontendType is the kind of address through which a connection enters a Service.
type frontendType uint8

const (
	viaClusterIP  frontendType = iota // the Service's ClusterIP
	viaHeadless                       // a headless Service's name, which resolves to its pods
	viaNodePort                       // a NodePort
	viaExternalIP                     // an external IP or load balancer IP
	viaHostPort                       // a pod's hostPort, without a Service
)

// serviceAccess describes how a connection enters a Service: through which frontend and port.
type serviceAccess struct {
	*Service
	frontendType
	port          ServicePort
	address       netip.Addr // the IP that the user specified, if any
	node          string     // the node of a NodePort or hostPort, or the one that has an external IP
	isNodeAssumed bool       // the external IP is on no node, and node is one that may receive it
	usesPodPort   bool       // the client uses a pod's own port, which a headless Service does not translate
}

// inferKind returns t with its Kind filled in, if the user gave a bare name. A pod of that name takes precedence over a
// Service. Kind becomes Service for a Service, and stays empty for a pod or a domain name.
func (snap Snapshot) inferKind(t Target) Target {
	if t.Kind != "" || t.Address.IsValid() || len(t.ResolvedIPs) > 0 || slices.ContainsFunc(snap.Pods, func(p Pod) bool { return p.Namespace == t.Namespace && p.Name == t.Name }) {
		return t
	}
	if _, err := snap.findService(t); err == nil {
		t.Kind = kindService
		return t
	}
	// As with a pod's DNS search path, NAME.NS is tried as a Service before it is treated as a domain.
	inner := t
	if inner.Name, inner.Namespace, _ = strings.Cut(t.Name, "."); inner.Namespace != "" {
		if _, err := snap.findService(inner); err == nil {
			inner.Kind = kindService
			return inner
		}
	}
	return t
}

// domain returns the DNS name that the caller must resolve for t before calling FindPath, and whether there is one.
func (snap Snapshot) domain(t Target) (name string, needsLookup bool) {
	t = snap.inferKind(t)
	if s, err := snap.findService(t); t.Kind == kindService && err == nil {
		return s.ExternalName, s.ExternalName != ""
	}
	isPod := slices.ContainsFunc(snap.Pods, func(p Pod) bool { return p.Namespace == t.Namespace && p.Name == t.Name })
	return t.Name, t.Kind == "" && !isPod && strings.Contains(t.Name, ".")
}

func (snap Snapshot) findService(t Target) (*Service, error) {
	for i, s := range snap.Services {
		if s.Namespace == t.Namespace && s.Name == t.Name {
			return &snap.Services[i], nil
		}
	}
	for _, s := range snap.Services {
		if s.Name == t.Name {
			return nil, fmt.Errorf("service %s/%s: %w: is it in namespace %s?", t.Namespace, t.Name, ErrNotFound, s.Namespace)
		}
	}
	return nil, fmt.Errorf("service %s/%s: %w", t.Namespace, t.Name, ErrNotFound)
}

// selectedPods returns the pods that a Service selects.
func (snap Snapshot) selectedPods(s *Service) []Pod {
	var out []Pod
	for _, p := range snap.Pods {
		if len(s.Selector) > 0 && p.Namespace == s.Namespace && labels.SelectorFromSet(s.Selector).Matches(labels.Set(p.Labels)) {
			out = append(out, p)
		}
	}
	return out
}

// findServiceAccess returns the Service, frontend and port that t refers to, or nil if t is not a Service. reason is
// set if the Service does not accept the requested port.
func (snap Snapshot) findServiceAccess(t Target, requested Port) (access *serviceAccess, reason string, err error) {
	if t.Kind == kindService {
		s, err := snap.findService(t)
		if err != nil {
			return nil, "", err
		}
		access = &serviceAccess{Service: s}
		if s.Headless {
			access.frontendType = viaHeadless
		}
	}
	if access == nil {
		if access = snap.serviceAt(t.Address, requested); access != nil {
			return access, "", nil
		}
		// Without a Service for the port, a node's IP leads to the node, even if it is also a load balancer's.
		if owners := snap.servicesAt(t.Address); len(owners) > 0 && (snap.endpointAt(t.Address).node == "" || !requested.isSet()) {
			access = &owners[0]
		}
	}
	if access == nil {
		return snap.findNodePort(t, requested), "", nil
	}
	if requested.Protocol == icmp && access.frontendType != viaHeadless {
		return access, "forwards only its own ports and does not respond to ping", nil
	}
	reason, err = access.selectPort(requested)
	return access, reason, err
}

// servicesAt returns the Services that have an IP. Several may share an external IP, on different ports.
func (snap Snapshot) servicesAt(address netip.Addr) (all []serviceAccess) {
	for i, s := range snap.Services {
		if slices.Contains(s.ClusterIPs, address) {
			all = append(all, serviceAccess{Service: &snap.Services[i], address: address})
		} else if slices.Contains(s.ExternalIPs, address) {
			all = append(all, serviceAccess{Service: &snap.Services[i], address: address, frontendType: viaExternalIP, node: snap.nodeWithInterface(address)})
		}
	}
	return all
}

// serviceAt returns the Service that has an IP and a port, or nil.
func (snap Snapshot) serviceAt(address netip.Addr, requested Port) *serviceAccess {
	if requested.Number > 0 && snap.endpointAt(address).node != "" {
		requested.Protocol = max(requested.Protocol, identity.TCP) // as for the node's own ports
	}
	for _, access := range snap.servicesAt(address) {
		if reason, _ := access.selectPort(requested); reason == "" && requested.isSet() {
			return &access
		}
	}
	return nil
}

// isOtherPortOfLoadBalancer reports whether q names a Service's external IP, but a port that no Service has there.
func (snap Snapshot) isOtherPortOfLoadBalancer(q Query) bool {
	owners := snap.servicesAt(q.To.Address)
	return len(owners) > 0 && owners[0].frontendType == viaExternalIP && q.Port.isSet() && snap.serviceAt(q.To.Address, q.Port) == nil && snap.endpointAt(q.To.Address).node == ""
}

// selectPort sets a.port to the requested Service port, or to the Service's only port if none was requested. It returns
// a reason if the Service has no such port.
func (access *serviceAccess) selectPort(requested Port) (reason string, err error) {
	if access.usesPodPort = access.frontendType == viaHeadless && (requested.Number > 0 || requested.Protocol == icmp); access.usesPodPort {
		access.port = ServicePort{Number: requested.Number, Protocol: requested.Protocol}
		if requested.Number > 0 {
			access.port.Protocol = max(requested.Protocol, identity.TCP)
		}
		return "", nil
	}
	var all []string
	for _, p := range access.Ports {
		all = append(all, p.String())
		if (requested.Protocol == 0 || requested.Protocol == p.Protocol) && (requested.Number == p.Number || requested.Number == 0 && requested.Name == p.Name || !requested.isSet() && len(access.Ports) == 1) {
			access.port = p
			return "", nil
		}
	}
	if !requested.isSet() {
		return "", fmt.Errorf("specify a port of Service %s: %s", access.Service, strings.Join(all, ", "))
	}
	return fmt.Sprintf("has no port %s: it has %s", requested, strings.Join(all, ", ")), nil
}

// findNodePort returns the Service that has the requested NodePort, if t is a node. Otherwise it returns nil.
func (snap Snapshot) findNodePort(t Target, requested Port) *serviceAccess {
	for _, n := range snap.Cluster.Nodes {
		if !(t.Kind == kindNode && t.Name == n.Name) && !slices.Contains(n.IPsForAction(policy.Deny), t.Address) && !slices.Contains(snap.SecondaryIPOwners[t.Address], n.Name) {
			continue
		}
		for i, s := range snap.Services {
			for _, p := range s.Ports {
				if p.NodePort > 0 && p.NodePort == requested.Number && p.Protocol == max(requested.Protocol, identity.TCP) {
					return &serviceAccess{Service: &snap.Services[i], frontendType: viaNodePort, port: p, address: t.Address, node: n.Name}
				}
			}
		}
	}
	return nil
}

// backendPath returns the path to one backend. A node that forwards NodePort traffic to a pod on another node
// masquerades it with its own IP.
func (snap Snapshot) backendPath(access serviceAccess, from endpoint, b Backend, entryNode string) connectionPath {
	f := policy.Flow{Source: from.address, Destination: b.Address, Protocol: access.port.Protocol, Port: b.Number, Hairpin: from.address == b.Address}
	if access.frontendType == viaHeadless {
		f.Hairpin = false
		if access.usesPodPort {
			f.Port = access.port.Number
		}
	}
	c := connectionPath{from: from, to: snap.endpointAt(b.Address), egressFlow: f, ingressFlow: f, sendingNode: from.node, service: &access, dialedAddr: netip.AddrPortFrom(b.Address, f.Port)}
	if access.frontendType == viaHeadless {
		return c
	}
	c.isToTerminatingBackend = !b.Ready
	c.dialedAddr, c.dnatNode = snap.frontendAddr(access, from.address), cmp.Or(entryNode, c.to.node)
	if from.node == c.dnatNode {
		// The source's own node performs the DNAT. Policies then see the real source IP: kube-proxy marks the packet
		// for masquerading, but Kith preserves a pod's IP in the tunnel.
		return c
	}
	c.sendingNode = c.dnatNode
	if from.node != "" {
		c.egressFlow.Destination = c.dialedAddr.Addr()
		c.egressFlow.Port = c.dialedAddr.Port()
		c.egressFlow.Hairpin = false
		c.ingressFlow.Source, c.ingressFlow.Hairpin = snap.nodeAddress(from.node, from.address), false
	}
	if c.to.node != c.dnatNode {
		c.ingressFlow.Source = snap.nodeAddress(c.dnatNode, from.address)
	}
	return c
}

// frontendAddr returns the IP and port that a client connects to.
func (snap Snapshot) frontendAddr(access serviceAccess, client netip.Addr) netip.AddrPort {
	if access.frontendType == viaNodePort || access.frontendType == viaHostPort {
		return netip.AddrPortFrom(cmp.Or(access.address, snap.nodeAddress(access.node, client)), access.port.NodePort)
	}
	for _, address := range access.ClusterIPs {
		if address.Is4() == client.Is4() {
			access.address = cmp.Or(access.address, address)
		}
	}
	return netip.AddrPortFrom(access.address, access.port.Number)
}

// hostPortPaths returns the paths to the pod, if any, that exposes the destination's node IP and port as a hostPort.
func (snap Snapshot) hostPortPaths(q Query, from []endpoint) (all []connectionPath) {
	node := snap.endpointAt(q.To.Address)
	if q.To.Kind == kindNode {
		node = endpoint{node: q.To.Name}
	}
	if node.pod != nil || node.unassignedKind != "" {
		return nil
	}
	pods, _ := podEndpoints(snap.Pods)
	for _, to := range pods {
		for _, p := range to.pod.HostPorts {
			if to.node != node.node || to.pod.HostNetwork || p.Number != q.Port.Number || p.Protocol != max(q.Port.Protocol, identity.TCP) {
				continue
			}
			access := serviceAccess{frontendType: viaHostPort, node: to.node, address: q.To.Address, port: ServicePort{Protocol: p.Protocol, NodePort: p.Number}}
			for _, f := range from {
				dialed := snap.frontendAddr(access, f.address).Addr()
				if f.address.Is4() == to.address.Is4() && dialed.Is4() == to.address.Is4() && cmp.Or(p.Address, dialed) == dialed {
					all = append(all, snap.backendPath(access, f, Backend{Address: to.address, Number: p.ContainerPort, Ready: true}, to.node))
				}
			}
		}
	}
	return all
}

// findContainerPort resolves a port name or number on a pod. A number need not be declared.
func findContainerPort(p Pod, target string, protocol identity.Protocol) (number uint16, known identity.Protocol, found bool) {
	if port, err := parsePort(target); err == nil && port.Number > 0 {
		return port.Number, protocol, true
	}
	for _, port := range p.Ports {
		if port.Name == target && (protocol == 0 || port.Protocol == protocol) {
			return port.Number, port.Protocol, true
		}
	}
	return 0, 0, false
}

// formatPodPorts lists the ports that a pod declares.
func formatPodPorts(p Pod) string {
	var all []string
	for _, port := range p.Ports {
		all = append(all, ServicePort{Name: port.Name, Protocol: port.Protocol, Number: port.Number}.String())
	}
	if len(all) == 0 {
		return "no ports"
	}
	return strings.Join(all, ", ")
}
