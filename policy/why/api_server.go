package why

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// The namespace and name of the API server's Service.
const apiServiceNamespace, apiServiceName = "default", "kubernetes"

const apiServerUnknownNote = "the API server's endpoints are unknown, because the EndpointSlice default/kubernetes was not read"

// AsAPIServer returns t changed to refer to the API server's Service, default/kubernetes.
func (t Target) AsAPIServer() Target {
	return Target{Text: t.Text, Kind: kindService, Namespace: apiServiceNamespace, Name: apiServiceName}
}

// IsAPIServer reports whether t names the API server's Service.
func (t Target) IsAPIServer() bool {
	return t.Kind == kindService && t.Namespace == apiServiceNamespace && t.Name == apiServiceName ||
		t.Kind == "" && t.Name == apiServiceName+"."+apiServiceNamespace
}

// IsFromAPIServer reports whether the query named the API server as the source.
func (trace Trace) IsFromAPIServer() bool { return trace.query.From.IsAPIServer() }

// withAPIService adds the Service default/kubernetes, for a user who may not read it. Its backends are the cluster's
// API server endpoints, which may be placeholders. Its ClusterIP is unknown.
func (snap Snapshot) withAPIService() Snapshot {
	s := Service{
		PodKey: identity.PodKey{Namespace: apiServiceNamespace, Name: apiServiceName},
		Ports:  []ServicePort{{Name: "https", Protocol: identity.TCP, Number: policy.APIServicePort}},
	}
	for _, e := range snap.Cluster.APIServer {
		s.Backends = append(s.Backends, Backend{PortName: "https", Address: e.Addr(), Number: e.Port(), Ready: true})
	}
	snap.Services = append(slices.Clip(snap.Services), s)
	return snap
}

// apiServerEndpoints returns the endpoints from which the API server connects to webhooks.
func (snap Snapshot) apiServerEndpoints() (all []endpoint) {
	for _, e := range snap.Cluster.APIServer {
		server := snap.endpointAt(e.Addr())
		server.isAPIServer = true
		all = append(all, server)
	}
	return all
}

// isAPIServerPlaceholder reports whether e represents an API server whose real endpoints could not be read.
func (e endpoint) isAPIServerPlaceholder() bool {
	return slices.ContainsFunc(policy.PlaceholderAPIServer(), func(p netip.AddrPort) bool { return p.Addr() == e.address })
}

// hasAPIServerPlaceholder reports whether an end of the path is an API server whose IP is unknown, so that no node can
// check the connection.
func (c *connectionPath) hasAPIServerPlaceholder() bool {
	return c.from.isAPIServerPlaceholder() || c.to.isAPIServerPlaceholder()
}

// dependsOnUnknownAPIServer reports whether the denial d could be wrong because the API server's endpoints are unknown.
// Either the peer's IP may be an endpoint, or the peer is the API server and a rule may name its real IP or port.
func (c *connectionPath) dependsOnUnknownAPIServer(d policy.Decision, f policy.Flow) bool {
	peer := c.from
	if d.Direction == policy.Egress {
		peer = c.to
	}
	if d.Allowed || d.Tier != policy.NetworkPolicy.String() || !c.cluster.APIServerIsPlaceholder() || peer.pod != nil && !peer.pod.HostNetwork {
		return false
	}
	if !peer.isAPIServerPlaceholder() {
		assumed := policy.Decide(c.cluster.WithAPIServerAt(netip.AddrPortFrom(peer.address, f.Port)), f)
		return d.Direction == policy.Egress && assumed.Egress.Allowed || d.Direction == policy.Ingress && assumed.Ingress.Allowed
	}
	mayMatch := func(p policy.Peer) bool { return p.Block != nil || p.APIServer && d.Direction == policy.Egress }
	return slices.ContainsFunc(policy.ApplicablePolicies(c.cluster, f, d.Direction, policy.NetworkPolicy), func(p policy.Policy) bool {
		return slices.ContainsFunc(*p.RulesFor(d.Direction), func(r policy.Rule) bool { return r.AllPeers || slices.ContainsFunc(r.Peers, mayMatch) })
	})
}
