package observe

import (
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/flow"
)

// recordBuilder turns kernel events into flow records. It attributes IPs to pods and nodes, and verdicts to policies.
type recordBuilder struct {
	node         string
	ownerPool    internPool[flow.Owner]
	decisionPool internPool[flow.Decision]
	auditPool    internPool[flow.Audit]
	gatewayPool  internPool[flow.Gateway]
	// remoteDecisionPool interns the policy reasons that other nodes report. It is separate from decisionPool so that
	// remote reasons cannot displace local ones.
	remoteDecisionPool internPool[flow.Decision]
	resolvedDomainOf   func(pod, address netip.Addr, at time.Time) flow.Endpoint                // may be nil
	answerExpired      func(pod netip.Addr, name string, address netip.Addr, at time.Time) bool // may be nil
}

func newRecordBuilder(o Options) recordBuilder {
	return recordBuilder{o.Node, internPool[flow.Owner]{}, internPool[flow.Decision]{}, internPool[flow.Audit]{}, internPool[flow.Gateway]{}, internPool[flow.Decision]{}, o.NamesOf, o.AnswerExpired}
}

// internPool deduplicates the values that records point to. This saves memory, and lets records be compared by pointer.
type internPool[T any] map[string]*T

// maxInterned limits the size of an internPool. A full pool is cleared.
const maxInterned = 1024

func (p internPool[T]) intern(v T) *T {
	text, err := json.Marshal(v)
	if err != nil {
		return &v
	}
	known := p[string(text)]
	if known == nil {
		if len(p) >= maxInterned {
			clear(p)
		}
		known = &v
		p[string(text)] = known
	}
	return known
}

// build returns the flow record for a kernel event whose verdict was kernelVerdict. cluster holds the objects
// that are relevant to the two endpoints.
func (b recordBuilder) build(kernelVerdict flow.Verdict, event flow.KernelEvent, cluster policy.Cluster) flow.Record {
	event.Connection = event.AsEvaluated()
	r := flow.Record{
		Time: event.At, Node: b.node, Direction: event.Direction, Verdict: kernelVerdict, Protocol: event.ProtocolName(),
		Source: b.resolveEndpoint(event.Source, cluster), Destination: b.resolveEndpoint(event.Destination, cluster), Service: event.Service,
	}
	if r.Source.Owner == nil && slices.ContainsFunc(cluster.Nodes, func(n policy.Node) bool { return slices.Contains(n.SecondaryIPs, r.Source.Address) }) {
		r.Source.Owner = b.ownerPool.intern(flow.Owner{Node: b.node}) // only the local node has secondary IPs
	}
	if event.Direction == flow.Egress && r.Destination.Owner == nil && b.resolvedDomainOf != nil {
		names := b.resolvedDomainOf(event.Source.Addr(), event.Destination.Addr(), event.At)
		r.Destination.Domain, r.Destination.Aliases, r.Destination.OtherDomains = names.Domain, names.Aliases, names.OtherDomains
	}
	if r.Destination.Domain != "" && b.answerExpired != nil {
		r.Destination.DomainExpired = b.answerExpired(event.Source.Addr(), r.Destination.Domain, event.Destination.Addr(), event.At)
	}
	f := event.Flow()
	r.ViaNodePort = event.Direction == flow.Egress && isNodePort(event.Service, b.node, cluster.Nodes)
	if event.Direction == flow.Ingress && event.Masqueraded && event.Service.IsValid() && r.Source.Owner == nil {
		r.ViaNode = nodeIP(cluster.Nodes, b.node, event.Source.Addr())
	}
	r.Destination.APIServer = cluster.IsToAPIServer(f)
	r.Source.APIServer = event.Direction == flow.Ingress && (r.Source.Owner == nil || r.Source.Pod == "") && slices.Contains(cluster.APIServerSources(), f.Source)
	if event.NoGateway {
		return r // the policies have no part in the verdict
	}
	cluster = withResolvedDomain(cluster, f, r)
	v := policy.DecideWithPending(cluster, f)
	subject, decided := event.Destination.Addr(), v.Ingress
	if event.Direction == flow.Egress {
		subject, decided = event.Source.Addr(), v.Egress
	}
	policyVerdict := verdictOf(decided)
	switch {
	case !slices.ContainsFunc(cluster.Pods, func(p identity.Pod) bool { return slices.Contains(p.Addresses, subject) }):
		// The pod was deleted, so its policies are no longer known.
	case event.FromHeaders && !event.Service.IsValid() && f.Destination.IsLoopback():
		// The packet may be redirected DNS, whose verdict depends on the unknown address that the pod dialed.
	case policyVerdict != kernelVerdict && kernelVerdict == flow.Allowed && hasDomainRules(cluster, decided.Direction):
		// A domain name rule may have allowed the flow, but only the kernel knows which IPs the names resolved to.
		r.Decision = b.decisionPool.intern(flow.Decision{Reason: "a rule with domain names may have allowed it"})
	case policyVerdict != kernelVerdict:
		r.PolicyVerdict = policyVerdict
	default:
		cluster = cluster.WithDecidingLabels(f, decided.Direction)
		r.Decision = b.decisionPool.intern(decisionOf(decided, cluster, subject))
		if auditDecision, differs := cluster.DecideAsIfEnforced(f, decided); differs {
			r.Audit = b.auditPool.intern(flow.Audit{Verdict: verdictOf(auditDecision), Decision: decisionOf(auditDecision, cluster.AllEnforced(), subject)})
		}
	}
	return r
}

// nodeIP returns the first IP of a node in the family of another IP, or the zero value.
func nodeIP(nodes []policy.Node, name string, other netip.Addr) netip.Addr {
	for _, n := range nodes {
		for _, a := range n.Addresses {
			if n.Name == name && a.Is4() == other.Is4() {
				return a
			}
		}
	}
	return netip.Addr{}
}

// isNodePort reports whether an original destination is an IP of a node, with a port in the default range of node
// ports. A load balancer may have a node's IP too, but every node translates that.
func isNodePort(destination netip.AddrPort, node string, nodes []policy.Node) bool {
	const first, last = 30000, 32767
	return destination.Port() >= first && destination.Port() <= last &&
		slices.ContainsFunc(nodes, func(n policy.Node) bool { return n.Name == node && slices.Contains(n.AllIPs(), destination.Addr()) })
}

// withResolvedDomain adds the DNS answer for the domain of the egress record r to cluster, so that a domain name rule
// can explain the verdict or the audit verdict. It leaves the answer out if that contradicts the kernel, which may not
// have learned the IP.
func withResolvedDomain(cluster policy.Cluster, f policy.Flow, r flow.Record) policy.Cluster {
	if r.Destination.Domain == "" || r.Destination.DomainExpired || r.Source.Owner == nil {
		return cluster
	}
	resolved := cluster
	for _, name := range append(r.Destination.Domains(), strings.Fields(r.Destination.OtherDomains)...) {
		pod := identity.PodKey{Namespace: r.Source.Namespace, Name: r.Source.Pod}
		resolved.DNSAnswers = append(resolved.DNSAnswers, policy.DNSAnswer{Pod: pod, Name: policy.Domain(name), Address: f.Destination})
	}
	if verdictOf(policy.DecideWithPending(resolved, f).Egress) != r.Verdict {
		return cluster
	}
	return resolved
}

func verdictOf(d policy.Decision) flow.Verdict {
	if d.Allowed {
		return flow.Allowed
	}
	return flow.Denied
}

// decisionOf describes the rule that made decision d, or the policies that isolate subject if no rule allowed the flow.
func decisionOf(d policy.Decision, cluster policy.Cluster, subject netip.Addr) flow.Decision {
	decision := flow.Decision{Tier: d.Tier, Reason: d.Reason}
	if d.Policy != (policy.Name{}) {
		decision.Policy, decision.Rule = d.Policy.String(), &d.Rule
	}
	if d.Allowed || decision.Policy != "" {
		return decision
	}
	for _, name := range cluster.IsolatingPolicies(subject, d.Direction) {
		decision.IsolatedBy = append(decision.IsolatedBy, name.String())
	}
	return decision
}

func hasDomainRules(cluster policy.Cluster, d policy.Direction) bool {
	return slices.ContainsFunc(cluster.Policies, func(p policy.Policy) bool {
		return p.RulesFor(d) != nil && slices.ContainsFunc(*p.RulesFor(d), policy.Rule.HasDomainPeer)
	})
}

// resolveEndpoint returns the flow endpoint for address a, including the pod or node that owns the IP.
func (b recordBuilder) resolveEndpoint(a netip.AddrPort, cluster policy.Cluster) flow.Endpoint {
	e := flow.Endpoint{Address: a.Addr(), Port: a.Port()}
	var owner flow.Owner
	for _, pod := range cluster.Pods {
		if slices.Contains(pod.Addresses, e.Address) {
			owner = flow.Owner{Namespace: pod.Namespace, Pod: pod.Name, Labels: pod.Labels, Workload: flow.InferWorkload(pod.Name, pod.Labels)}
		}
	}
	for _, n := range cluster.Nodes {
		runs := owner.Pod != "" && slices.ContainsFunc(n.PodCIDRs, func(c netip.Prefix) bool { return c.Contains(e.Address) })
		if runs || owner.Pod == "" && slices.Contains(n.AllIPs(), e.Address) {
			owner.Node = n.Name
			break
		}
	}
	if owner.Pod != "" || owner.Node != "" {
		e.Owner = b.ownerPool.intern(owner)
	}
	return e
}

// setServiceName sets the name of the Service that r went through, if any.
func (o *Observer) setServiceName(r *flow.Record) {
	switch {
	case o.ServiceName == nil:
	case r.Service.IsValid():
		r.ServiceName = o.ServiceName(r.Protocol, r.Service)
	case r.Verdict != flow.Allowed && r.Destination.Owner == nil:
		// kube-proxy does not translate a Service without endpoints, and a reset has the address that the client
		// dialed. Without a port, only a ClusterIP matches, and an external host's port is not taken for a NodePort.
		r.ServiceName = o.ServiceName(r.Protocol, netip.AddrPortFrom(r.Destination.Address, 0))
	}
}

// setGateway sets the egress gateway of a connection that the policies allowed. objects is keyed by source and
// destination.
func (o *Observer) setGateway(b recordBuilder, r *flow.Record, objects map[[2]netip.Addr]egress.EgressGateway) {
	switch object, selected := objects[[2]netip.Addr{r.Source.Address, r.Destination.Address}]; {
	case selected && r.Stray == flow.StrayNoGateway:
		r.EgressGateway = b.gatewayPool.intern(flow.Gateway{Name: object.Name})
	case selected && r.Verdict == flow.Allowed && o.GatewayOf != nil:
		r.EgressGateway = b.gatewayPool.intern(o.GatewayOf(object, r.Source.Address, r.Destination.Address))
	}
}
