package why

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/frontend"
)

// Denials returns a flow record for each direction that denies the connection, as input for package suggest. It returns
// an error if no NetworkPolicy can allow the connection.
func (trace Trace) Denials() ([]flow.Record, error) {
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
	var all []flow.Record
	for _, end := range []struct {
		policy.Decision
		policy.Flow
		pod *Pod
	}{{c.Egress, c.egressFlow, c.from.pod}, {c.Ingress, c.ingressFlow, c.to.pod}} {
		switch {
		case end.Allowed:
			continue
		case end.Tier == policy.Admin.String():
			return nil, fmt.Errorf("%s policy %s denies it, which a NetworkPolicy cannot override: change its rule %d", end.Tier, end.Policy, end.Rule)
		case c.from.isPlaceholder() || c.to.isPlaceholder():
			return nil, errors.New("the labels of the pod in the other namespace could not be read")
		case end.pod == nil:
			return nil, errors.New("the denied IP address belongs to no known pod: try again")
		}
		all = append(all, trace.deniedRecord(end.Direction, end.Flow))
	}
	return all, nil
}

func (trace Trace) deniedRecord(d policy.Direction, f policy.Flow) flow.Record {
	c, to := trace.path, trace.query.To
	r := flow.Record{
		Direction: flow.Direction(d.String()), Verdict: flow.Denied, Protocol: flow.Connection{Protocol: uint8(f.Protocol)}.ProtocolName(),
		Source:      flow.Endpoint{Address: f.Source, Owner: c.ownerOf(f.Source, c.from.pod)},
		Destination: flow.Endpoint{Address: f.Destination, Port: f.Port, Owner: c.ownerOf(f.Destination, c.to.pod)},
	}
	if d == policy.Ingress {
		r.Source.APIServer = trace.IsFromAPIServer() // only if the user asked, because other processes share its IPs
		return r
	}
	r.Destination.APIServer = c.cluster.IsToAPIServer(f)
	if len(to.ResolvedIPs) > 0 && len(c.destinationDomains(to)) > 0 {
		r.Destination.Domain = string(policy.NormalizeDomain(to.Name))
	}
	return r
}

// ownerOf returns the owner of the IP that the policies see for one end. After NAT, that is a node instead of the pod.
func (c *connectionPath) ownerOf(a netip.Addr, pod *Pod) *flow.Owner {
	if pod != nil && !pod.HostNetwork && slices.Contains(pod.Addresses, a) {
		return &flow.Owner{Namespace: pod.Namespace, Pod: pod.Name, Labels: pod.Labels}
	}
	for _, n := range c.cluster.Nodes {
		if slices.Contains(n.AllIPs(), a) {
			return &flow.Owner{Node: n.Name}
		}
	}
	return nil
}

// CheckAllowed returns an error with the reason if the policies of c deny the connection.
func (trace Trace) CheckAllowed(c policy.Cluster) error {
	if trace.path == nil {
		return nil
	}
	again := *trace.path
	again.evaluatePolicies(c, trace.query.To)
	for _, d := range []policy.Decision{again.Egress, again.Ingress} {
		if !d.Allowed {
			return fmt.Errorf("no NetworkPolicy was found that allows this connection: %s", d.Reason)
		}
	}
	return nil
}
