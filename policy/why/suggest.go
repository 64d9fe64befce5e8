package why

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/frontend"
)

// Suggestion describes the smallest NetworkPolicy that allows a connection in one direction.
type Suggestion struct {
	Direction policy.Direction
	Pod       identity.PodKey   // the pod that the policy applies to
	Labels    map[string]string // labels for the policy's pod selector
	// Peer and PeerLabels identify the other endpoint if it can be selected by label. Otherwise Block holds its IP.
	// If APIServer or Domain is set too, it identifies the endpoint better than the IP does.
	Peer       identity.PodKey
	PeerLabels map[string]string
	Block      netip.Prefix
	APIServer  bool
	Domain     policy.Domain
	Protocol   identity.Protocol
	Port       uint16 // 0 for a protocol without ports, which needs a rule for all ports
}

// Suggest returns a policy for each direction that denies the connection, or an error if no NetworkPolicy can allow it.
func (trace Trace) Suggest() ([]Suggestion, error) {
	c := trace.path
	if c == nil || c.Allowed {
		return nil, nil
	}
	mayEnterAnywhere := c.hasUnknownEntryNode() || c.service != nil && c.service.isNodeAssumed
	if mayEnterAnywhere && c.service.IsProxied {
		return nil, errors.New(frontend.ProxyFix)
	}
	if mayEnterAnywhere && !c.service.ExternalTrafficLocal {
		return nil, errors.New("the source that the pod sees depends on the load balancer: " + frontend.NodeDependenceFix)
	}
	var all []Suggestion
	for _, end := range []struct {
		policy.Decision
		policy.Flow
		pod, peer *Pod
	}{{c.Egress, c.egressFlow, c.from.pod, c.to.pod}, {c.Ingress, c.ingressFlow, c.to.pod, c.from.pod}} {
		switch {
		case end.Decision.Allowed:
			continue
		case end.Tier != policy.NetworkPolicy.String():
			return nil, fmt.Errorf("%s policy %s denies it, which a NetworkPolicy cannot override: change its rule %d", end.Tier, end.Policy, end.Rule)
		case c.from.isPlaceholder() || c.to.isPlaceholder():
			return nil, errors.New("the labels of the pod in the other namespace could not be read")
		case end.pod == nil:
			return nil, errors.New("the denied IP address belongs to no known pod: try again")
		}
		s := Suggestion{Direction: end.Direction, Pod: end.pod.PodKey, Labels: selectorLabels(end.pod), Protocol: end.Flow.Protocol, Port: end.Port}
		if len(s.Labels) == 0 {
			return nil, fmt.Errorf("%s has no labels that a policy could select: add one", end.pod)
		}
		other := end.Source
		if end.Direction == policy.Egress {
			other = end.Destination
		}
		for _, n := range c.cluster.Nodes {
			if slices.Contains(n.MeshIPs, other) {
				other = n.NodeIPForMeshIP(other, policy.Accept) // an ipBlock does not match a mesh IP
			}
		}
		s.Block = netip.PrefixFrom(other, other.BitLen())
		// Select the peer by label only if the policy sees the peer's own IP. After SNAT it sees a node's IP instead.
		if end.peer != nil && !end.peer.HostNetwork && slices.Contains(end.peer.Addresses, other) && len(identity.WorkloadLabels(end.peer.Labels)) > 0 {
			s.Peer = end.peer.PodKey
			s.PeerLabels = selectorLabels(end.peer)
			s.Block = netip.Prefix{}
		}
		s.APIServer = trace.peerIsAPIServer(end.Direction, end.Flow)
		if end.Direction == policy.Egress && len(trace.query.To.ResolvedIPs) > 0 && len(c.destinationDomains(trace.query.To)) > 0 && c.to.node == "" && c.to.pod == nil {
			s.Domain = policy.NormalizeDomain(trace.query.To.Name)
		}
		all = append(all, s)
	}
	return all, nil
}

// selectorLabels returns the labels that select a pod and its replacements.
func selectorLabels(p *Pod) map[string]string {
	if stable := frontend.ServiceLBLabels(p.Labels); stable != nil {
		return stable
	}
	return identity.WorkloadLabels(p.Labels)
}

// AllowedIn reports whether the policies of c allow the connection. Callers use it to verify the policies from Suggest.
func (trace Trace) AllowedIn(c policy.Cluster) bool {
	if trace.path == nil {
		return false
	}
	again := *trace.path
	again.evaluatePolicies(c, trace.query.To)
	return again.Allowed
}
