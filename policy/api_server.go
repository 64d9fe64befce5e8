package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
)

// APIServicePort is the port of the Service default/kubernetes. In a rule with an API server peer, it represents the
// port of each endpoint.
const APIServicePort = 443

// PlaceholderAPIServer returns the endpoints to assume if the real ones are unknown. No network routes their IPs.
func PlaceholderAPIServer() []netip.AddrPort {
	return []netip.AddrPort{netip.MustParseAddrPort("192.0.0.11:6443"), netip.MustParseAddrPort("[100::11]:6443")}
}

// APIServerIsPlaceholder reports whether the cluster's API server endpoints are those of PlaceholderAPIServer.
func (c Cluster) APIServerIsPlaceholder() bool {
	return slices.Equal(c.APIServer, PlaceholderAPIServer())
}

// HasAPIServerPeer reports whether the rule has an API server peer.
func (r Rule) HasAPIServerPeer() bool {
	return slices.ContainsFunc(r.Peers, func(p Peer) bool { return p.APIServer })
}

// HasAPIServerPeer reports whether a rule of the policy has an API server peer.
func (p Policy) HasAPIServerPeer() bool {
	return slices.ContainsFunc([]*Rules{p.Ingress, p.Egress}, func(rules *Rules) bool {
		return rules != nil && slices.ContainsFunc(*rules, Rule.HasAPIServerPeer)
	})
}

// MatchesAPIServerPort reports whether r is an egress rule for API server endpoints that listen on the given TCP port.
// It must have an API server peer, and its ports must include that port or APIServicePort.
func (r Rule) MatchesAPIServerPort(port uint16) bool {
	return r.HasAPIServerPeer() && (r.AllPorts || slices.ContainsFunc(r.Ports, func(p Port) bool {
		return p.Protocol == identity.TCP && p.Name == "" && (p.contains(port) || p.contains(APIServicePort))
	}))
}

func (p Port) contains(number uint16) bool { return p.First <= number && number <= p.Last }

// IsToAPIServer reports whether f goes to an endpoint of the API server: to its IP and its TCP port.
func (c Cluster) IsToAPIServer(f Flow) bool {
	return f.Protocol == identity.TCP && slices.Contains(c.APIServer, netip.AddrPortFrom(f.Destination, f.Port))
}

// APIServerSources returns the IPs that an API server peer matches at ingress: the IPs of the endpoints, and the
// verified IPs and mesh IPs of each node that has an endpoint's IP as a verified IP. The result may have duplicates.
func (c Cluster) APIServerSources() (all []netip.Addr) {
	for _, endpoint := range c.APIServer {
		all = append(all, endpoint.Addr())
		for _, n := range c.Nodes {
			if slices.Contains(n.Addresses, endpoint.Addr()) {
				all = append(append(all, n.Addresses...), n.MeshIPs...)
			}
		}
	}
	return all
}

// WithAPIServerAt returns a copy of c in which endpoint also belongs to the API server. Use it to evaluate a flow whose
// record marks an endpoint as the API server: the cluster's endpoints may be placeholders, or may have changed since.
func (c Cluster) WithAPIServerAt(endpoint netip.AddrPort) Cluster {
	c.APIServer = append(slices.Clip(c.APIServer), endpoint)
	return c
}

// describeAPIServer returns "the API server", followed by its endpoints.
func (c Cluster) describeAPIServer() string {
	if len(c.APIServer) == 0 || c.APIServerIsPlaceholder() {
		return "the API server (its endpoints are unknown)"
	}
	endpoints := make([]string, len(c.APIServer))
	for i, e := range c.APIServer {
		endpoints[i] = e.String()
	}
	return fmt.Sprintf("the API server (%s)", strings.Join(endpoints, ", "))
}

// apiServerPortMismatch describes why the egress rule r, which has an API server peer, does not match a flow to the IP
// of an endpoint. It returns "" if the flow goes to another IP.
func (c Cluster) apiServerPortMismatch(r Rule, e flowSide, f Flow) string {
	i := slices.IndexFunc(c.APIServer, func(endpoint netip.AddrPort) bool { return endpoint.Addr() == f.Destination })
	switch {
	case i < 0:
		return ""
	case c.IsToAPIServer(f):
		return portMismatch(r.Ports, e, f)
	}
	return portMismatch([]Port{{Protocol: identity.TCP, First: c.APIServer[i].Port(), Last: c.APIServer[i].Port()}}, e, f) + ", the API server's port"
}
