package why

import (
	"fmt"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy"
)

// policyHop returns the egress or ingress hop, which combines the policies' decision with the node's kernel verdict and
// checks.
func (c *connectionPath) policyHop(kind HopKind, agents agentResponses) Hop {
	d, f, node, response := c.Egress, c.egressFlow, c.from.node, agents.first()
	if kind == HopIngress {
		d, f, node, response = c.Ingress, c.ingressFlow, c.to.node, agents.last()
	}
	hop := c.hopFromDecision(d, f)
	hop.Kind, hop.Node = kind, node
	// If both endpoints are on one node, a single agent response covers both. Show its findings only at the ingress
	// hop, except for a drop that the egress policies explain.
	shared := len(agents.requests) == 1 && c.from.node == c.to.node
	droppedAtEgress := shared && !c.Egress.Allowed && response.NodeTrace != nil && !response.NodeTrace.Accepted
	switch trace := response.NodeTrace; {
	case trace == nil, c.hasAPIServerPlaceholder(), f.Source == f.Destination && !f.Hairpin:
	case shared && droppedAtEgress != (kind == HopEgress): // the other hop shows the kernel's verdict
	case !trace.Accepted && response.guardCause() != "":
		c.explainGuard(&hop, response)
	case !trace.Accepted && c.awaitsDNS(kind, agents):
		hop.Kernel = &KernelVerdict{DroppedBy: trace.DroppedBy}
		hop.addNote("the kernel will allow %s once %s has received it in a DNS response", c.to.address, c.from.pod)
	default:
		expected := d.Allowed && (!shared || c.Egress.Allowed)
		hop.Kernel = &KernelVerdict{Passes: trace.Accepted, DroppedBy: trace.DroppedBy, Differs: trace.Accepted != expected && len(agents.gaps.MissingPermissions) == 0}
		if trace.Accepted && !expected {
			hop.Verdict, hop.cause = Unclear, fmt.Sprintf("the kernel of %s allows traffic that the policies deny", node)
		} else if !trace.Accepted {
			hop.markBlocked(fmt.Sprintf("the kernel of %s drops traffic that the policies allow", node))
		}
	}
	if shared && kind == HopEgress {
		if !response.hasNodeChecks() {
			hop.markUnclear("")
		} else if !d.Allowed && response.NodeTrace.Accepted {
			hop.Verdict, hop.cause = Unclear, ""
		}
		return hop
	}
	hop.applyChecks(response, agentapi.CheckRoute, agentapi.CheckFirewall, agentapi.CheckConntrack)
	if node != c.dnatNode {
		hop.applyChecks(response, agentapi.CheckNAT)
	}
	agents.markIfUnverified(&hop, response)
	hop.Notes = append(hop.Notes, c.relevantProblems(response.Report, hop.Kernel)...)
	return hop
}

// hopFromDecision returns a hop whose verdict is based on the policies alone.
func (c *connectionPath) hopFromDecision(d policy.Decision, f policy.Flow) Hop {
	hop := Hop{Verdict: Passes, Summary: d.Reason, Policy: c.describeDecision(d, f, d.Direction), Notes: c.policyCaveats(f, d)}
	switch {
	case c.dependsOnHiddenPeer(d, f):
		hop.Policy.Nearest = nil
		hop.Summary = fmt.Sprintf("the %s rules depend on the labels or IP of a pod that you may not read", d.Direction)
		hop.markUnclear(hop.Summary)
	case c.dependsOnUnknownAPIServer(d, f):
		hop.Policy.Nearest = nil
		hop.Summary = fmt.Sprintf("the %s rules depend on the API server's IP or port", d.Direction)
		hop.markUnclear(hop.addNote(apiServerUnknownNote))
	case !d.Allowed && (c.from.isPlaceholder() || c.to.isPlaceholder() || c.hasAPIServerPlaceholder()):
		hop.Verdict, hop.Policy.Nearest = Blocked, nil
	case !d.Allowed:
		hop.Verdict = Blocked
		c.noteServicePort(&hop, d.Direction, f)
		if n := hop.Policy.Nearest; n != nil && len(n.Mismatches) == 1 {
			hop.cause = hop.Summary + ": " + n.Mismatches[0]
		}
		if remedy := c.snatRemedy(); remedy != "" {
			hop.cause = hop.Summary + ": " + hop.addNote("%s", remedy)
		}
	case d.Policy != (policy.Name{}) && d.Tier == policy.NetworkPolicy.String():
		hop.Summary += " allows it"
	}
	if would, differs := c.cluster.DecideAsIfEnforced(f, d); differs {
		hop.addNote("if the policies in audit mode were enforced: %s", would.Reason)
	}
	if d.Direction == policy.Egress && c.resolvedDomain != "" {
		hop.addNote("%s has resolved %s to %s", c.from.pod, c.resolvedDomain, c.to.address)
	}
	return hop
}

// awaitsDNS reports whether a kernel drop at this hop is expected: only a domain name rule allows the connection, and
// the source pod may not have looked up the name yet.
func (c *connectionPath) awaitsDNS(kind HopKind, agents agentResponses) bool {
	return (kind == HopEgress || len(agents.requests) == 1 && c.Allowed) && c.allowedOnlyByDomain()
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
			out.IsolatingPolicies = append(out.IsolatingPolicies, p.Key().String())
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
