package why

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy"
)

// Family is an IP family.
type Family string

// The IP families.
const (
	IPv4 Family = "IPv4"
	IPv6 Family = "IPv6"
)

// FamilyResult is the outcome of a connection in one IP family. Its fields mean the same as those of Result.
type FamilyResult struct {
	Family          Family  `json:"family"`
	Verdict         Verdict `json:"verdict"`
	AtHop           HopKind `json:"at,omitempty"`
	Cause           string  `json:"cause,omitempty"`
	OtherPathPasses bool    `json:"partial,omitempty"`
	// Source is the source's IP in this family, if it is known. A trace from that IP shows the family's hops.
	Source netip.Addr `json:"source,omitzero"`
	Probe  *Probe     `json:"probe,omitempty"`
}

func familyOf(a netip.Addr) Family {
	if a.Is4() {
		return IPv4
	}
	return IPv6
}

// familiesOf returns the families of the IPs, in the order of their first appearance.
func familiesOf(addresses []netip.Addr) (all []Family) {
	for _, a := range addresses {
		if !slices.Contains(all, familyOf(a)) {
			all = append(all, familyOf(a))
		}
	}
	return all
}

// families returns the families of a Service's ClusterIPs, or those of its ready endpoints if it has no ClusterIP.
func (s *Service) families() []Family {
	if len(s.ClusterIPs) > 0 {
		return familiesOf(s.ClusterIPs)
	}
	return slices.DeleteFunc([]Family{IPv4, IPv6}, func(f Family) bool {
		return !slices.ContainsFunc(s.Backends, func(b Backend) bool { return b.Ready && familyOf(b.Address) == f })
	})
}

// destinationFamilies returns the families in which the destination of q has an IP, with its primary family first.
func (snap Snapshot) destinationFamilies(q Query, from []endpoint) []Family {
	if s, err := snap.findService(q.To); q.To.Kind == kindService && len(q.To.ResolvedIPs) == 0 && err == nil {
		return s.families()
	}
	to, _, _ := snap.resolveTarget(q.To) // findPaths reports a target without IPs
	var addresses []netip.Addr
	for _, e := range to {
		addresses = append(addresses, e.address)
	}
	all := familiesOf(addresses)
	if q.To.Kind == kindNode && len(all) > 1 && snap.primaryFamilyOfNodePort(q, from) == all[1] {
		slices.Reverse(all)
	}
	return all
}

// primaryFamilyOfNodePort returns the primary family of the hostPort or Service behind a node's port, or "".
func (snap Snapshot) primaryFamilyOfNodePort(q Query, from []endpoint) Family {
	if paths := snap.hostPortPaths(q, from); len(paths) > 0 {
		return familyOf(paths[0].to.address)
	}
	for _, address := range snap.primaryAddresses(q.To) {
		if a, _, _ := snap.findServiceAccess(Target{Address: address}, q.Port); a != nil && len(a.ClusterIPs) > 0 {
			return familyOf(a.ClusterIPs[0])
		}
	}
	return ""
}

// planEachFamily completes trace for each family that both ends have. It returns the trace in the destination's primary
// family, unless the policies deny only the other family.
func (snap Snapshot) planEachFamily(trace Trace, from []endpoint) (Trace, error) {
	var all []Trace
	families := snap.destinationFamilies(trace.query, from)
	for _, family := range families {
		sources := slices.DeleteFunc(slices.Clone(from), func(e endpoint) bool { return familyOf(e.address) != family })
		if len(sources) == 0 {
			continue
		}
		trace.source = sources[0].address
		planned, err := snap.planFrom(trace, sources)
		if err != nil {
			return planned, err
		}
		all = append(all, planned)
	}
	switch {
	case len(all) == 0:
		if reason := snap.unlistedSourceReason(trace.query.From, from, families); reason != "" {
			trace.failedHops = []Hop{{Kind: HopSource, Verdict: Unclear, Summary: reason, cause: reason}}
			return trace, nil
		}
		return snap.planFrom(trace, from)
	case len(all) == 1:
		return all[0], nil
	case all[1].IsDenied() && !all[0].IsDenied():
		slices.Reverse(all)
	}
	all[0].otherFamily = &all[1]
	return all[0], nil
}

// unlistedSourceReason explains why a source without a known IP in the destination's families may still connect, or
// returns "". A node has a mesh IP in each pod CIDR, whichever addresses its Node lists.
func (snap Snapshot) unlistedSourceReason(t Target, from []endpoint, families []Family) string {
	if len(from) == 0 {
		return fmt.Sprintf("the status of %s lists no IP address", t.Text)
	}
	source := from[0]
	usesHostNetwork := t.Kind == kindNode || source.pod != nil && source.pod.HostNetwork
	i := slices.IndexFunc(snap.Cluster.Nodes, func(n policy.Node) bool { return n.Name == source.node })
	if !usesHostNetwork || i < 0 {
		return ""
	}
	for _, cidr := range snap.Cluster.Nodes[i].PodCIDRs {
		if family := familyOf(cidr.Addr()); slices.Contains(families, family) {
			return fmt.Sprintf("the status of %s lists no %s address, but the node has one: see the kubelet's --node-ip", t.Text, family)
		}
	}
	return ""
}

// OtherFamily returns the trace in the second IP family, if both ends have two. A Trace covers only one family, so
// the caller must pass the second result to [Result.WithOtherFamily].
func (trace Trace) OtherFamily() (Trace, bool) {
	if trace.otherFamily == nil {
		return trace, false
	}
	return *trace.otherFamily, true
}

// withFamilyResult returns r with its verdict recorded as that of the family that trace covers.
func (trace Trace) withFamilyResult(r Result) Result {
	if trace.source.IsValid() {
		r.Families = []FamilyResult{{
			Family: familyOf(trace.source), Verdict: r.Verdict, AtHop: r.AtHop, Cause: r.Cause, OtherPathPasses: r.OtherPathPasses, Source: trace.source, Probe: r.Probe,
		}}
		if c := trace.path; c != nil && (c.from.isPlaceholder() || c.from.isAPIServerPlaceholder()) {
			r.Families[0].Source = netip.Addr{}
		}
	}
	return r
}

// WithOtherFamily adds the result of [Trace.OtherFamily] to r. A connection stops only if it stops in both families.
// Otherwise the outcome depends on the client, because some clients try only one IP.
func (r Result) WithOtherFamily(other Result) Result {
	r.Families = slices.Concat(r.Families, other.Families)
	if r.Verdict == Blocked && other.Verdict != Blocked && len(r.Families) > 1 {
		r.Verdict, r.Cause = Unclear, fmt.Sprintf("over %s: %s", r.Families[0].Family, r.Cause)
	}
	return r
}

// withoutOtherFamily undoes WithOtherFamily.
func (r Result) withoutOtherFamily() Result {
	if len(r.Families) > 1 {
		r.Verdict, r.Cause = r.Families[0].Verdict, r.Families[0].Cause
		r.Families = r.Families[:1]
	}
	return r
}

// FamiliesDiffer reports whether IPv4 and IPv6 have different verdicts.
func (r Result) FamiliesDiffer() bool {
	return len(r.Families) > 1 && r.Families[0].Verdict != r.Families[1].Verdict
}

// explainMissingPodCIDR stops the connection at the first hop of the node that must send it into the tunnel, if that
// node has no pod CIDR of its family. The node then has no mesh IP, and its peers accept no other source.
func (c *connectionPath) explainMissingPodCIDR(hops []Hop, agents agentResponses) {
	family := familyOf(c.to.address)
	lacksFamily := func(n policy.Node) bool {
		return n.Name == c.sendingNode && len(n.PodCIDRs) == 1 && familyOf(n.PodCIDRs[0].Addr()) != family
	}
	if agents.gaps.IncompleteIPs || !c.usesTunnel() || !slices.ContainsFunc(c.cluster.Nodes, lacksFamily) {
		return
	}
	i := slices.IndexFunc(hops, func(hop Hop) bool { return hop.Node == c.sendingNode && hop.Kind != HopFirewall })
	if i >= 0 && !hops[i].diverted {
		hops[i].Verdict = Blocked
		hops[i].cause = hops[i].addNote("node %s has no %s pod CIDR, so it cannot reach pods over %[2]s: see docs/install/dual-stack.md", c.sendingNode, family)
	}
}
