package observe

import (
	"encoding/json"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// recordBuilder turns kernel events into flow records. It attributes IPs to pods and nodes, and verdicts to policies.
type explainer struct {
	node   string
	who    pool[flow.Who]
	why    pool[flow.Why]
	audits pool[flow.Audit]
	// remoteReasons interns the reasons that other nodes report, separately so that they cannot displace local ones.
	claimed pool[flow.Why]
	nameOf  func(pod, address netip.Addr) string
}

func newExplainer(node string, nameOf func(pod, address netip.Addr) string) explainer {
	return explainer{node, pool[flow.Who]{}, pool[flow.Why]{}, pool[flow.Audit]{}, pool[flow.Why]{}, nameOf}
}

// internPool deduplicates the values that records point to. This saves memory, and lets records be compared by pointer.
type pool[T any] map[string]*T

// maxInterned limits the size of an internPool. A full pool is cleared.
const mostPooled = 1024

func (p pool[T]) one(v T) *T {
	text, err := json.Marshal(v)
	if err != nil {
		return &v
	}
	known := p[string(text)]
	if known == nil {
		if len(p) >= mostPooled {
			clear(p)
		}
		known = &v
		p[string(text)] = known
	}
	return known
}

// build returns the record for an event to which the kernel gave the verdict kernelVerdict. part holds the cluster
// objects that are relevant to the two endpoints.
func (e explainer) record(did flow.Verdict, d flow.Sight, part policy.Cluster) flow.Record {
	r := flow.Record{
		Time: d.At, Node: e.node, End: d.End, Verdict: did, Protocol: d.Name(),
		Source: e.party(d.Source, part), Destination: e.party(d.Destination, part), Service: d.Service,
	}
	if d.End == flow.Egress && r.Destination.Who == nil && e.nameOf != nil {
		r.Destination.Domain = e.nameOf(d.Source.Addr(), d.Destination.Addr())
	}
	asked := policy.Flow{
		Source: d.Source.Addr(), Destination: d.Destination.Addr(), Protocol: identity.Protocol(d.Protocol), Port: d.Destination.Port(),
		Hairpin: d.ViaService(),
	}
	v := policy.Decide(part, asked)
	subject, decided := d.Destination.Addr(), v.Ingress
	if d.End == flow.Egress {
		subject, decided = d.Source.Addr(), v.Egress
	}
	specified := verdict(decided)
	switch {
	case !slices.ContainsFunc(part.Pods, func(p identity.Pod) bool { return slices.Contains(p.Addresses, subject) }):
		// The pod was deleted, so its policies are no longer known.
	case specified != did && did == flow.Allowed && namesDomains(part, decided.Direction):
		// Only the kernel knows which IPs the domain names resolved to.
		r.Why = e.why.one(flow.Why{Reason: "a rule with domain names may have allowed it"})
	case specified != did:
		r.Specified = specified
	default:
		r.Why = e.why.one(reason(decided, part.Isolating(subject, decided.Direction)))
		if would, differs := part.Audit(asked, decided); differs {
			r.Audit = e.audits.one(flow.Audit{Verdict: verdict(would), Why: reason(would, part.AllEnforced().Isolating(subject, would.Direction))})
		}
	}
	return r
}

func verdict(d policy.Decision) flow.Verdict {
	if d.Allowed {
		return flow.Allowed
	}
	return flow.Denied
}

// reasonOf describes the rule that made decision d, or the isolating policies if no rule allowed the flow.
func reason(d policy.Decision, isolating []policy.Name) flow.Why {
	w := flow.Why{Tier: d.Tier, Reason: d.Reason}
	if d.Policy != (policy.Name{}) {
		w.Policy, w.Rule = d.Policy.String(), &d.Rule
	}
	if d.Allowed || w.Policy != "" {
		return w
	}
	for _, name := range isolating {
		w.IsolatedBy = append(w.IsolatedBy, name.String())
	}
	return w
}

func namesDomains(part policy.Cluster, d policy.Direction) bool {
	return slices.ContainsFunc(part.Policies, func(p policy.Policy) bool {
		return p.In(d) != nil && slices.ContainsFunc(*p.In(d), policy.Rule.NamesDomains)
	})
}

// resolveEndpoint returns the endpoint for a, with the pod or node that has its IP.
func (e explainer) party(a netip.AddrPort, part policy.Cluster) flow.Party {
	p := flow.Party{Address: a.Addr(), Port: a.Port()}
	var who flow.Who
	for _, pod := range part.Pods {
		if slices.Contains(pod.Addresses, p.Address) {
			who = flow.Who{Namespace: pod.Namespace, Pod: pod.Name, Labels: pod.Labels, Workload: flow.Workload(pod.Name, pod.Labels)}
		}
	}
	for _, n := range part.Nodes {
		runs := who.Pod != "" && slices.ContainsFunc(n.PodCIDRs, func(c netip.Prefix) bool { return c.Contains(p.Address) })
		if runs || who.Pod == "" && slices.Contains(n.All(), p.Address) {
			who.Node = n.Name
			break
		}
	}
	if who.Pod != "" || who.Node != "" {
		p.Who = e.who.one(who)
	}
	return p
}
