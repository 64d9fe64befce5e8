package why

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/internal/reservedkeys"
	"github.com/kithnet/kith/policy"
)

// ruleForServiceIP returns the egress rule that was written for the IP of the path's Service, or nil if there is none.
// Such a rule cannot prevent the denial d, because policies apply after DNAT.
func (c *connectionPath) ruleForServiceIP(d policy.Decision, f policy.Flow) *NearestRule {
	if d.Direction != policy.Egress || c.service == nil {
		return nil
	}
	if c.service.frontendType != viaClusterIP && c.service.frontendType != viaExternalIP {
		return nil
	}
	for _, tier := range []policy.Tier{policy.Admin, policy.NetworkPolicy, policy.Baseline} {
		for _, p := range policy.ApplicablePolicies(c.cluster, f, policy.Egress, tier) {
			for n, r := range *p.Egress {
				if p.Key() == d.Policy && n == d.Rule {
					return nil // later rules are not evaluated
				}
				if r.Action != policy.Deny && c.namesServiceIP(r, f) {
					return &NearestRule{p.Key().String(), n, r.Name, []string{c.serviceIPMismatch(tier, f)}}
				}
			}
		}
		if tier.String() == d.Tier {
			break
		}
	}
	return nil
}

// namesServiceIP reports whether r has the port of the Service or its endpoint, and a CIDR with only the Service's IP.
// A CIDR around both IPs, such as 0.0.0.0/0 with an exception for the pods, was not written for the Service.
func (c *connectionPath) namesServiceIP(r policy.Rule, f policy.Flow) bool {
	hasPort := func(number uint16) bool {
		return slices.ContainsFunc(r.Ports, func(p policy.Port) bool {
			return p.Protocol == f.Protocol && p.First <= number && number <= p.Last
		})
	}
	if !r.AllPorts && !hasPort(c.dialedAddr.Port()) && !hasPort(f.Port) {
		return false
	}
	return slices.ContainsFunc(r.Peers, func(p policy.Peer) bool {
		return p.Block != nil && p.Block.Contains(c.dialedAddr.Addr()) && !p.Block.CIDR.Contains(f.Destination)
	})
}

func (c *connectionPath) serviceIPMismatch(tier policy.Tier, f policy.Flow) string {
	remedy := "allow the endpoint"
	switch {
	case c.cluster.IsToAPIServer(f) && tier == policy.NetworkPolicy:
		remedy = fmt.Sprintf("select %s=%s", reservedkeys.Peer, reservedkeys.APIServer)
	case c.to.pod != nil:
		remedy = "select the Service's pods"
	}
	return fmt.Sprintf("the rule names %s, the IP of Service %s, but policies see its endpoint %s port %d; %s instead",
		c.dialedAddr.Addr(), c.service.Service, f.Destination, f.Port, remedy)
}

// noteServicePort adds a note to hop if a rule would allow the denied flow f on the port that the client dials.
func (c *connectionPath) noteServicePort(hop *Hop, direction policy.Direction, f policy.Flow) {
	dialed := f
	dialed.Port = c.dialedAddr.Port()
	v := policy.Decide(c.cluster, dialed)
	d := v.Ingress
	if direction == policy.Egress {
		d = v.Egress
	}
	if d.Allowed && d.Policy != (policy.Name{}) {
		hop.addNote("rule %d of %s allows port %d, but policies see the target port, %d", d.Rule, d.Policy, dialed.Port, f.Port)
	}
}
