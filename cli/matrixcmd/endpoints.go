package matrixcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/matrix"
)

// CheckSyntax returns the syntax of the names in a CheckQuery.
func CheckSyntax() names.Syntax { return names.Syntax{UnqualifiedKind: names.Host} }

// namedEndpoint is an endpoint that a name resolves to.
type namedEndpoint struct {
	matrix.Endpoint
	service *names.ServiceSpec // set if the name is that of a Service with this backend
}

// resolveEndpoints returns the endpoints that a name refers to. There is at least one.
func resolveEndpoints(ctx context.Context, r lookup.Resolver, text string, found manifest.Manifests) ([]namedEndpoint, error) {
	n, err := r.Parse(ctx, text, CheckSyntax(), found.Catalog)
	if err != nil {
		return nil, err
	}
	if n = n.WithDefaultNamespace(r.Namespace); namesAPIServer(n, found.Catalog) {
		return []namedEndpoint{{Endpoint: matrix.APIServerEndpoint(found.Cluster)}}, nil
	}
	var all []namedEndpoint
	switch n.Kind {
	case names.IP:
		e, err := endpointForIP(n.Addr, found)
		return []namedEndpoint{{Endpoint: e}}, err
	case names.CIDR:
		return nil, fmt.Errorf("%s: the IPs of a CIDR can have different verdicts: specify one of them", text)
	case names.Node:
		all, err = nodeEndpoints(ctx, r, n, found)
	case names.Service:
		all, err = serviceEndpoints(ctx, r, n, found)
	case names.Host:
		all, err = hostEndpoints(ctx, r, n, found)
	default:
		all, err = podEndpoints(ctx, r, n, found)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", text, err)
	}
	return all, nil
}

// hostEndpoints resolves a word as `kith why` does: as a pod, a Service, SERVICE.NAMESPACE or a domain, in that order.
func hostEndpoints(ctx context.Context, r lookup.Resolver, n names.Name, found manifest.Manifests) ([]namedEndpoint, error) {
	pod, service := n, n
	pod.Kind, service.Kind = names.Pod, names.Service
	if found.Catalog.Check(pod) == nil {
		return podEndpoints(ctx, r, pod, found)
	}
	name, namespace, dotted := strings.Cut(n.Name, ".")
	if dotted {
		service.Name, service.Namespace = name, namespace
	}
	if found.Catalog.Check(service) == nil || !strings.Contains(namespace, ".") && r.Check(ctx, service) == nil {
		return serviceEndpoints(ctx, r, service, found)
	}
	if !dotted {
		return podEndpoints(ctx, r, pod, found)
	}
	// A cluster DNS name is not treated as a domain, because it resolves to pods, which no domain rule matches.
	// POD.SERVICE.NAMESPACE.svc names a pod of a headless Service.
	if parts := strings.Split(n.Name, "."); len(parts) > 3 && parts[3] == "svc" {
		pod.Name, pod.Namespace = parts[0], parts[2]
		return podEndpoints(ctx, r, pod, found)
	}
	if strings.HasSuffix(strings.TrimSuffix(n.Name, "."), ".cluster.local") {
		return nil, errors.New("a name in the cluster's domain is not an external host: specify the pod or the Service")
	}
	return domainEndpoints(n.Name)
}

// domainEndpoints returns an external endpoint with placeholder IPs, so that no DNS lookup is needed.
func domainEndpoints(text string) ([]namedEndpoint, error) {
	n, err := names.ParseDomain(text)
	if err == nil && n.HasWildcard() {
		err = errors.New("specify one domain, without a wildcard")
	}
	return []namedEndpoint{{Endpoint: matrix.DomainEndpoint(policy.Domain(n.Name))}}, err
}

func podEndpoints(ctx context.Context, r lookup.Resolver, n names.Name, found manifest.Manifests) (all []namedEndpoint, err error) {
	pods, err := r.Pods(ctx, n, found.Catalog)
	if err != nil {
		return nil, err
	}
	selected := map[string]bool{}
	for _, p := range pods {
		selected[p.Namespace+"/"+p.Name] = true
	}
	for _, e := range slices.Concat(found.Endpoints, found.HostNetworkEndpoints) {
		if selected[e.Name] && len(e.Addresses) == 0 {
			return nil, fmt.Errorf("%s uses hostNetwork, and its node's IP is unknown", e.Name)
		} else if selected[e.Name] {
			all = append(all, namedEndpoint{Endpoint: e})
		}
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("%s has no running pods", n)
	}
	return all, nil
}

func nodeEndpoints(ctx context.Context, r lookup.Resolver, n names.Name, found manifest.Manifests) (all []namedEndpoint, err error) {
	for _, node := range found.Cluster.Nodes {
		if o := (names.Object{Kind: names.Node, Name: node.Name}); n.Matches(o) {
			all = append(all, namedEndpoint{Endpoint: matrix.Endpoint{Name: o.String(), Addresses: node.IPsForAction(policy.Deny)}})
		}
	}
	if len(all) == 0 {
		_, err = r.Pods(ctx, n, found.Catalog) // explains why
	}
	return all, err
}

// serviceEndpoints returns the backends of the Services that n refers to, because policies apply after DNAT.
func serviceEndpoints(ctx context.Context, r lookup.Resolver, n names.Name, found manifest.Manifests) (all []namedEndpoint, err error) {
	known, err := r.WithServices(ctx, n, found.Catalog)
	if err = cmp.Or(err, known.Check(n)); err != nil {
		return nil, err
	}
	for _, s := range known.Services {
		if !n.Matches(s.Object()) {
			continue
		}
		if s.ExternalName != "" {
			return domainEndpoints(s.ExternalName)
		}
		for _, e := range backends(s, found) {
			all = append(all, namedEndpoint{Endpoint: e, service: &s})
		}
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("%s has no running pods", n)
	}
	return all, nil
}

func backends(s names.ServiceSpec, found manifest.Manifests) (all []matrix.Endpoint) {
	if selector, ok := s.Pods(); ok {
		return slices.DeleteFunc(slices.Concat(found.Endpoints, found.HostNetworkEndpoints), func(e matrix.Endpoint) bool {
			return !selector.Matches(names.Object{Kind: names.Pod, Namespace: e.Namespace, Labels: e.Labels})
		})
	}
	for _, backend := range s.Endpoints {
		if e, err := endpointForIP(backend.Addr(), found); err == nil {
			all = append(all, e)
		}
	}
	return all
}

// targetPort returns the port that policies see for a connection to port p of e, or of its Service.
func (e namedEndpoint) targetPort(p matrix.Port, c policy.Cluster) (matrix.Port, error) {
	if e.IsAPIServer() && p == (matrix.Port{Protocol: identity.TCP, Number: policy.APIServicePort}) {
		return matrix.Port{Protocol: p.Protocol, Number: apiServerPort(c.APIServer)}, nil
	}
	if e.service == nil || e.service.Headless {
		return p, nil
	}
	var declared []string
	for _, port := range e.service.Ports {
		declared = append(declared, fmt.Sprintf("%d/%s", port.Number, port.Protocol))
		if port.Number != p.Number || port.Protocol != p.Protocol.String() {
			continue
		}
		if number, err := strconv.ParseUint(port.Target, 10, 16); err == nil {
			return matrix.Port{Protocol: p.Protocol, Number: uint16(number)}, nil
		}
		return e.namedPort(port.Target, p, c)
	}
	if len(declared) == 0 {
		return p, nil // the manifest omits the ports
	}
	return p, fmt.Errorf("%s has no port %s: use %s", e.service.Object(), p, strings.Join(declared, " or "))
}

// apiServerPort returns the port of the API server's endpoints. If they have several, it returns the Service's port,
// which the matrix evaluates for each of them.
func apiServerPort(endpoints []netip.AddrPort) uint16 {
	if slices.ContainsFunc(endpoints, func(e netip.AddrPort) bool { return e.Port() != endpoints[0].Port() }) {
		return policy.APIServicePort
	}
	return endpoints[0].Port()
}

// namedPort returns the container port of pod e that has the given name and p's protocol.
func (e namedEndpoint) namedPort(name string, p matrix.Port, c policy.Cluster) (matrix.Port, error) {
	for _, pod := range c.Pods {
		for _, port := range pod.Ports {
			if port.Name == name && port.Protocol == p.Protocol && pod.Key().String() == e.Name {
				return matrix.Port{Protocol: p.Protocol, Number: port.Number}, nil
			}
		}
	}
	return p, fmt.Errorf("%s forwards port %s to the port named %s, whose number in %s is unknown: name the pod and a port number", e.service.Object(), p, name, e.Name)
}
