package flows

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy/flow"
)

// endpointMatcher matches one end of a flow with a name. It compares the names and labels in a record instead of
// listing the current pods, so it also matches deleted and future pods.
type endpointMatcher struct {
	names.Name
	services []names.ServiceSpec
	// literal, if not nil, matches a record's source with the name's text as the agents interpret it. For example,
	// svc/db then also matches the pod db in a namespace called svc, even if that namespace is deleted or unreadable.
	literal flow.Matcher
}

func (n endpointMatcher) matchesEither(r *flow.Record) bool {
	return n.matchesSource(r) || n.matchesDestination(r)
}

func (n endpointMatcher) matchesSource(r *flow.Record) bool {
	return n.matchesEndpoint(r.Source) || slices.ContainsFunc(n.services, func(s names.ServiceSpec) bool {
		return slices.ContainsFunc(s.Endpoints, func(e netip.AddrPort) bool { return e.Addr() == r.Source.Address })
	})
}

func (n endpointMatcher) matchesDestination(r *flow.Record) bool {
	if n.matchesEndpoint(r.Destination) || r.Service.IsValid() && n.matchesEndpoint(flow.Endpoint{Address: r.Service.Addr()}) {
		return true
	}
	if namespace, name, ok := strings.Cut(r.ServiceName, "/"); ok && n.Kind == names.Service &&
		n.Matches(names.Object{Kind: names.Service, Namespace: namespace, Name: name}) {
		return true
	}
	destination := netip.AddrPortFrom(r.Destination.Address, r.Destination.Port)
	return slices.ContainsFunc(n.services, func(s names.ServiceSpec) bool {
		return isFrontend(s, r.Service) || isFrontend(s, destination) || slices.Contains(s.Endpoints, destination) ||
			s.ExternalName != "" && canonicalDomain(s.ExternalName) == canonicalDomain(r.Destination.Domain)
	})
}

// isFrontend reports whether a is an IP and port of s. The port matters because a load balancer may use a node's IP.
func isFrontend(s names.ServiceSpec, a netip.AddrPort) bool {
	return slices.Contains(s.IPs, a.Addr()) && slices.ContainsFunc(s.Ports, func(p names.ServicePort) bool { return p.Number == a.Port() })
}

func canonicalDomain(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) }

func (n endpointMatcher) matchesEndpoint(p flow.Endpoint) bool {
	if n.literal != nil && n.literal(&flow.Record{Source: p}) || p.APIServer && lookup.MeansAPIServer(n.Name) {
		return true
	}
	pod, isPod := lookup.RecordedPod(p)
	switch n.Kind {
	case names.IP, names.CIDR:
		cidr := cmp.Or(n.Prefix, netip.PrefixFrom(n.Addr, n.Addr.BitLen()))
		return cidr.Contains(p.Address) || !isPod && p.Summary != nil && slices.ContainsFunc(p.Summary.CIDRs, cidr.Overlaps)
	case names.Domain:
		return slices.ContainsFunc(p.Domains(), func(name string) bool { return names.Glob(n.Name.Name)(canonicalDomain(name)) })
	case names.Node:
		return !isPod && p.Owner != nil && n.Matches(names.Object{Kind: names.Node, Name: p.Node})
	case names.Service:
		return isPod && slices.ContainsFunc(n.services, func(s names.ServiceSpec) bool {
			selector, ok := s.Pods()
			return ok && selector.Matches(pod)
		})
	}
	return isPod && n.Matches(pod)
}

// agentSelectors returns selectors that the agents accept in a flow.Filter, and that match at
// least the ends that n matches. It returns nil if there are none.
func (n endpointMatcher) agentSelectors() (all []string) {
	namespace := cmp.Or(n.Namespace, "*")
	switch {
	case lookup.MeansAPIServer(n.Name):
		return nil
	case n.Kind == names.IP || n.Kind == names.CIDR || n.Kind == names.Namespace:
		return []string{n.String()}
	case n.Kind == names.Labels && strings.ContainsAny(n.Selector.String(), "=!,"):
		return []string{n.String()}
	case n.Kind == names.Labels:
		return []string{namespace}
	case n.Kind == names.Pod:
		all = []string{namespace + "/" + n.Name.Name}
	case n.Kind.IsWorkload():
		all = []string{namespace + "/" + n.podPattern()}
	case n.Kind == names.Service:
		all = []string{namespace}
	default:
		return nil
	}
	for _, s := range n.services {
		if s.ExternalName != "" {
			return nil
		}
		for _, a := range s.IPs {
			all = append(all, a.String())
		}
		for _, e := range s.Endpoints {
			all = append(all, e.Addr().String())
		}
	}
	if first, _, _ := strings.Cut(n.Text, "/"); strings.Count(n.Text, "/") == 1 && !strings.Contains(first, ".") {
		all = append(all, n.Text) // for literal
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// podPattern returns a pattern for the names of a workload's pods, which start with its possibly truncated name.
func (n endpointMatcher) podPattern() string {
	const neverTruncated = 40
	name := n.Name.Name[strings.LastIndexByte(n.Name.Name, '/')+1:]
	return name[:min(len(name), neverTruncated)] + "*"
}
