package diff

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// apiServerName is the name of the API server in lists of peers.
const apiServerName = "the API server"

// collectAPIServer adds an Endpoint for each IP of the API server that is outside the cluster, if a policy names the
// API server. An IP of a node already has an Endpoint.
func (d *differ) collectAPIServer() {
	if !slices.ContainsFunc(d.snapshots[:], func(s *snapshot) bool { return s.refs.namesAPIServer }) {
		return
	}
	for _, endpoint := range slices.Concat(d.snapshots[0].cluster.APIServer, d.snapshots[1].cluster.APIServer) {
		a, f := endpoint.Addr(), familyIndex(endpoint.Addr())
		if i := slices.IndexFunc(d.endpoints, func(e *Endpoint) bool { return e.Address == a }); i >= 0 {
			d.endpoints[i].apiServerPort = endpoint.Port()
			continue
		}
		e := &Endpoint{Type: APIServer, Name: apiServerName, Address: a, apiServerPort: endpoint.Port(), classIDs: unsetIndexes(), nodeIDs: unsetIndexes()}
		e.sampleAddrs[f] = a
		for v, sn := range d.snapshots {
			e.classIDs[v][f] = sn.internClass(&addrClass{endpointType: APIServer, roleFlags: linkLocalFlag(a), address: a})
		}
		d.endpoints = append(d.endpoints, e)
	}
}

// isAPIServer reports whether e has the IP of an API server endpoint. It is false if no policy names the API server.
func (e *Endpoint) isAPIServer() bool { return e.apiServerPort != 0 }

// apiServerPortsKey returns a map key for the ports on which the API server listens at a. It is empty if no policy
// names the API server.
func (sn *snapshot) apiServerPortsKey(a netip.Addr) (key string) {
	for _, endpoint := range sn.cluster.APIServer {
		if sn.refs.namesAPIServer && endpoint.Addr() == a {
			key += string([]byte{byte(endpoint.Port() >> 8), byte(endpoint.Port())})
		}
	}
	return key
}

// apiServerPorts returns the TCP ports of the API server's endpoints that the egress rule r allows.
func apiServerPorts(r policy.Rule, endpoints []netip.AddrPort) (ports []policy.Port) {
	for _, endpoint := range endpoints {
		if port := endpoint.Port(); r.MatchesAPIServerPort(port) {
			ports = append(ports, policy.Port{Protocol: identity.TCP, First: port, Last: port})
		}
	}
	return ports
}

// apiServerRegion returns the connections whose peer is the API server.
func (s *connectionSpace) apiServerRegion() region {
	pods := s.where(varPeerType, singleValueSpan(peerOtherPod), singleValueSpan(peerSamePod))
	return s.minus(s.where(varPeerIsAPIServer, singleValueSpan(1)), pods)
}

// apiServerEgressRegion returns the connections to the API server that the egress rule r matches.
func (s *connectionSpace) apiServerEgressRegion(r policy.Rule, version int) region {
	matched := emptyRegion
	for _, ports := range s.portRegions(policy.Rule{Ports: apiServerPorts(r, s.apiServerEndpoints[version])}, policy.Egress) {
		matched = s.or(matched, s.and(s.apiServerRegion(), ports))
	}
	return matched
}

// apiServerEndpointFor returns the Endpoint that represents the flow endpoint p, if its record marks it as the API
// server at an IP that is not among the compared endpoints. Otherwise it returns nil.
func (r Result) apiServerEndpointFor(p flow.Endpoint) (found *Endpoint) {
	if !p.APIServer {
		return nil
	}
	for _, e := range r.Endpoints {
		switch {
		case !e.isAPIServer():
		case e.Address == p.Address:
			return nil
		case found == nil && e.Address.Is4() == p.Address.Is4():
			found = e
		}
	}
	return found
}
