package why

import (
	"fmt"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy"
)

// policyHop returns the egress or ingress hop, which combines the policies' decision with the node's kernel verdict and
// checks.
func (c *connectionPath) policyHop(kind HopKind, h agentResponses) Hop {
	d, f, node, a := c.Egress, c.egressFlow, c.from.node, h.first()
	if kind == HopIngress {
		d, f, node, a = c.Ingress, c.ingressFlow, c.to.node, h.last()
	}
	s := c.hopFromDecision(d, f)
	s.Kind, s.Node = kind, node
	// If both endpoints are on one node, a single agent response covers both. Show its findings only at the ingress
	// hop, except for a drop that the egress policies explain.
	shared := len(h.requests) == 1 && c.from.node == c.to.node
	droppedAtEgress := shared && !c.Egress.Allowed && a.NodeTrace != nil && !a.NodeTrace.Accepted
	switch p := a.NodeTrace; {
	case p == nil, c.hasAPIServerPlaceholder(), f.Source == f.Destination && !f.Hairpin:
	case shared && droppedAtEgress != (kind == HopEgress): // the other hop shows the kernel's verdict
	case !p.Accepted && a.guardCause() != "":
		c.explainGuard(&s, a)
	case !p.Accepted && c.awaitsDNS(kind, h):
		s.Kernel = &KernelVerdict{DroppedBy: p.DroppedBy}
		s.addNote("the kernel will allow %s once %s has received it in a DNS response", c.to.address, c.from.pod)
	default:
		expected := d.Allowed && (!shared || c.Egress.Allowed)
		s.Kernel = &KernelVerdict{Passes: p.Accepted, DroppedBy: p.DroppedBy, Differs: p.Accepted != expected && len(h.gaps.Unchecked) == 0}
		if p.Accepted && !expected {
			s.Verdict, s.cause = Unclear, fmt.Sprintf("the kernel of %s allows traffic that the policies deny", node)
		} else if !p.Accepted {
			s.markBlocked(fmt.Sprintf("the kernel of %s drops traffic that the policies allow", node))
		}
	}
	if shared && kind == HopEgress {
		if !a.hasNodeChecks() {
			s.markUnclear("")
		} else if !d.Allowed && a.NodeTrace.Accepted {
			s.Verdict, s.cause = Unclear, ""
		}
		return s
	}
	s.applyChecks(a, agentapi.CheckRoute, agentapi.CheckFirewall, agentapi.CheckConntrack)
	if node != c.dnatNode {
		s.applyChecks(a, agentapi.CheckNAT)
	}
	h.markIfUnverified(&s, a)
	s.Notes = append(s.Notes, c.relevantProblems(a.Report, s.Kernel)...)
	return s
}

// hopFromDecision returns a hop whose verdict is based on the policies alone.
func (c *connectionPath) hopFromDecision(d policy.Decision, f policy.Flow) Hop {
	s := Hop{Verdict: Passes, Summary: d.Reason, Policy: c.describeDecision(d, f, d.Direction), Notes: c.policyCaveats(f, d)}
	switch {
	case c.dependsOnHiddenPeer(d, f):
		s.Policy.Nearest = nil
		s.Summary = fmt.Sprintf("the %s rules depend on the labels or IP of a pod that you may not read", d.Direction)
		s.markUnclear(s.Summary)
	case c.dependsOnUnknownAPIServer(d, f):
		s.Policy.Nearest = nil
		s.Summary = fmt.Sprintf("the %s rules depend on the API server's IP or port", d.Direction)
		s.markUnclear(s.addNote(apiServerUnknownNote))
	case !d.Allowed && (c.from.isPlaceholder() || c.to.isPlaceholder() || c.hasAPIServerPlaceholder()):
		s.Verdict, s.Policy.Nearest = Blocked, nil
	case !d.Allowed:
		s.Verdict = Blocked
		c.noteServicePort(&s, d.Direction, f)
		if n := s.Policy.Nearest; n != nil && len(n.Mismatches) == 1 {
			s.cause = s.Summary + ": " + n.Mismatches[0]
		}
		if remedy := c.snatRemedy(); remedy != "" {
			s.cause = s.Summary + ": " + s.addNote("%s", remedy)
		}
	case d.Policy != (policy.Name{}) && d.Tier == policy.NetworkPolicy.String():
		s.Summary += " allows it"
	}
	if would, differs := c.cluster.DecideAsIfEnforced(f, d); differs {
		s.addNote("if the policies in audit mode were enforced: %s", would.Reason)
	}
	if d.Direction == policy.Egress && c.resolvedDomain != "" {
		s.addNote("%s has resolved %s to %s", c.from.pod, c.resolvedDomain, c.to.address)
	}
	return s
}

// awaitsDNS reports whether a kernel drop at this hop is expected: only a domain name rule allows the connection, and
// the source pod may not have looked up the name yet.
func (c *connectionPath) awaitsDNS(kind HopKind, h agentResponses) bool {
	return (kind == HopEgress || len(h.requests) == 1 && c.Allowed) && c.allowedOnlyByDomain()
}

// allowedOnlyByDomain reports whether egress is allowed only because the source is assumed to have resolved a domain
// name.
func (c *connectionPath) allowedOnlyByDomain() bool {
	without := c.cluster
	without.DNSAnswers = nil
	return c.Egress.Allowed && !policy.Decide(without, c.egressFlow).Egress.Allowed
}

func (c *connectionPath) describeDecision(d policy.Decision, f policy.Flow, at policy.Direction) *Decision {
	out := &Decision{Allowed: d.Allowed, Tier: d.Tier}
	if d.Policy != (policy.Name{}) {
		out.Policy, out.Rule = d.Policy.String(), &d.Rule
	}
	if d.Allowed {
		return out
	}
	if d.Tier == policy.NetworkPolicy.String() {
		for _, p := range policy.ApplicablePolicies(c.cluster, f, at, policy.NetworkPolicy) {
			out.Isolating = append(out.Isolating, p.Key().String())
		}
	}
	out.Nearest = c.ruleForServiceIP(d, f)
	if out.Nearest != nil {
		return out
	}
	if m, found := policy.FindNearMiss(c.cluster, f, d); found {
		out.Nearest = &NearestRule{m.Policy.String(), m.Rule, m.RuleName, m.Mismatches}
	}
	return out
}
