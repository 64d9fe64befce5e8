package why

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// Suggestion is the smallest NetworkPolicy that allows a connection at one end.
type Suggestion struct {
	Direction policy.Direction
	Pod       identity.PodKey   // whose end it is
	Labels    map[string]string // by which the policy selects it
	// Peer is the other end, with its labels; or else Block is its address.
	Peer       identity.PodKey
	PeerLabels map[string]string
	Block      netip.Prefix
	Protocol   identity.Protocol
	Port       uint16 // 0: the protocol has none, and only a rule for all ports allows it
}

// Suggest returns a policy for each end that denies the connection. An error says why none would do.
func (j Journey) Suggest() ([]Suggestion, error) {
	c := j.course
	if c == nil || c.Allowed {
		return nil, nil
	}
	var all []Suggestion
	for _, end := range []struct {
		policy.Decision
		policy.Flow
		pod, peer *Pod
	}{{c.Egress, c.out, c.from.pod, c.to.pod}, {c.Ingress, c.in, c.to.pod, c.from.pod}} {
		switch {
		case end.Decision.Allowed:
			continue
		case end.Tier != policy.NetworkPolicy.String():
			return nil, fmt.Errorf("%s policy %s denies it, which a NetworkPolicy cannot override: change its rule %d", end.Tier, end.Policy, end.Rule)
		case c.from.hidden() || c.to.hidden():
			return nil, errors.New("the labels of the pod in the other namespace could not be read")
		case end.pod == nil:
			return nil, errors.New("the denied IP address belongs to no known pod: try again")
		}
		s := Suggestion{Direction: end.Direction, Pod: end.pod.PodKey, Labels: identity.WorkloadLabels(end.pod.Labels), Protocol: end.Flow.Protocol, Port: end.Port}
		if len(s.Labels) == 0 {
			return nil, fmt.Errorf("%s has no labels that a policy could select: add one", end.pod)
		}
		other := end.Source
		if end.Direction == policy.Egress {
			other = end.Destination
		}
		s.Block = netip.PrefixFrom(other, other.BitLen())
		// Where a node stands between the ends, its address is what is seen.
		if end.peer != nil && !end.peer.HostNetwork && slices.Contains(end.peer.Addresses, other) && len(identity.WorkloadLabels(end.peer.Labels)) > 0 {
			s.Peer, s.PeerLabels, s.Block = end.peer.PodKey, identity.WorkloadLabels(end.peer.Labels), netip.Prefix{}
		}
		all = append(all, s)
	}
	return all, nil
}

// AllowedIn reports whether the policies of another cluster allow the connection: this one with what was suggested.
func (j Journey) AllowedIn(c policy.Cluster) bool {
	if j.course == nil {
		return false
	}
	again := *j.course
	again.decide(c, j.question.To)
	return again.Allowed
}
