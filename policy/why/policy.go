package why

import (
	"fmt"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/policy"
)

// policyHop returns the egress or ingress hop, which combines the policies' decision with the node's kernel verdict and
// checks.
func (c *course) station(kind Kind, h heard) Station {
	d, f, node, a := c.Egress, c.out, c.from.node, h.first()
	if kind == Ingress {
		d, f, node, a = c.Ingress, c.in, c.to.node, h.last()
	}
	s := c.byPolicy(d, f)
	s.Kind, s.Node = kind, node
	// If one request covered both endpoints, its findings appear at the ingress hop.
	shared := len(h.asks) == 1 && c.from.node == c.to.node
	if shared && kind == Egress {
		if !a.verified() {
			s.doubt("")
		} else if !d.Allowed && a.Passage.Passes {
			s.Verdict, s.cause = Unclear, ""
		}
		return s
	}
	switch p := a.Passage; {
	case p == nil, f.Source == f.Destination && !f.Hairpin:
	case !p.Passes && c.awaitsDNS(kind, h):
		s.Kernel = &Kernel{DroppedBy: p.DroppedBy}
		s.note("the kernel will allow %s once %s has received it in a DNS response", c.to.address, c.from.pod)
	default:
		expected := d.Allowed && (!shared || c.Egress.Allowed)
		s.Kernel = &Kernel{Passes: p.Passes, DroppedBy: p.DroppedBy, Differs: p.Passes != expected && len(h.gaps.Unchecked) == 0}
		if p.Passes && !expected {
			s.Verdict, s.cause = Unclear, fmt.Sprintf("the kernel of %s allows traffic that the policies deny", node)
		} else if !p.Passes {
			s.stop(fmt.Sprintf("the kernel of %s drops traffic that the policies allow", node))
		}
	}
	s.verify(a, agentapi.CheckRoute, agentapi.CheckFirewall, agentapi.CheckConntrack)
	if node != c.entry {
		s.verify(a, agentapi.CheckNAT)
	}
	h.explainUnverified(&s, a)
	s.Notes = append(s.Notes, c.problems(a.Report, s.Kernel)...)
	return s
}

// hopFromDecision returns a hop whose verdict is based on the policies alone.
func (c *course) byPolicy(d policy.Decision, f policy.Flow) Station {
	s := Station{Verdict: Passes, Says: d.Reason, Policy: c.decision(d, f, d.Direction), Notes: c.caveats(f, d)}
	switch {
	case c.dependsOnHiddenPeer(d, f):
		s.Policy.Nearest = nil
		s.Says = fmt.Sprintf("the %s rules depend on the labels or IP of a pod that you may not read", d.Direction)
		s.doubt(s.Says)
	case !d.Allowed && (c.from.hidden() || c.to.hidden()):
		s.Verdict, s.Policy.Nearest = Stops, nil
	case !d.Allowed:
		s.Verdict = Stops
		if n := s.Policy.Nearest; n != nil && len(n.Differs) == 1 {
			s.cause = s.Says + ": " + n.Differs[0]
		}
	case d.Policy != (policy.Name{}) && d.Tier == policy.NetworkPolicy.String():
		s.Says += " allows it"
	}
	if would, differs := c.world.Audit(f, d); differs {
		s.note("if the policies in audit mode were enforced: %s", would.Reason)
	}
	if d.Direction == policy.Egress && c.heard != "" {
		s.note("%s has resolved %s to %s", c.from.pod, c.heard, c.to.address)
	}
	return s
}

// awaitsDNS reports whether the kernel at a hop may drop the connection only because the source has not resolved the
// destination's name yet.
func (c *course) awaitsDNS(kind Kind, h heard) bool {
	return (kind == Egress || len(h.asks) == 1 && c.Allowed) && c.byNameAlone()
}

// allowedOnlyByDomain reports whether egress is allowed only because the source is assumed to have resolved a domain
// name.
func (c *course) byNameAlone() bool {
	without := c.world
	without.Answers = nil
	return c.Egress.Allowed && !policy.Decide(without, c.out).Egress.Allowed
}

func (c *course) decision(d policy.Decision, f policy.Flow, at policy.Direction) *Decision {
	out := &Decision{Allowed: d.Allowed, Tier: d.Tier}
	if d.Policy != (policy.Name{}) {
		out.Policy, out.Rule = d.Policy.String(), &d.Rule
	}
	if d.Allowed {
		return out
	}
	if d.Tier == policy.NetworkPolicy.String() {
		for _, p := range policy.Isolating(c.world, f, at, policy.NetworkPolicy) {
			out.Isolating = append(out.Isolating, p.Key().String())
		}
	}
	if m, found := policy.Nearest(c.world, f, d); found {
		out.Nearest = &Nearest{m.Policy.String(), m.Rule, m.Name, m.Differs}
	}
	return out
}
